"""A WSGI application that emits an event, and reports whether a request has ever connected to the broker."""

import json
import sys
import threading
from urllib.parse import urlsplit

import django
from django.db import transaction

import webhooks_app
from tests.e2e import app  # noqa: F401
from tests.e2e.settings import ALIAS, CHOICE

connecting_threads = set()


def record_connection(event, arguments):
    if event == "socket.connect" and arguments[1][1] == urlsplit(CHOICE.broker).port:
        connecting_threads.add(threading.get_ident())


sys.addaudithook(record_connection)
django.setup()


def application(environ, start_response):
    with transaction.atomic(using=ALIAS):
        event = webhooks_app.emit("order.paid", {}, tenant="t")
    start_response("200 OK", [("Content-Type", "application/json")])
    return [
        json.dumps({"id": event.id, "has_connected": threading.get_ident() in connecting_threads}).encode()
    ]
