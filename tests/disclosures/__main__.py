"""Run one cell, and print who got each marker: `python -m tests.disclosures OPTIONS USERS`, both in JSON."""

import json
import os
import ssl
import sys

import django
import trustme
from django.apps import apps
from django.conf import settings
from django.core import mail
from django.core.management import call_command
from django.db import connection
from django.test import override_settings

from tests.support.net.receiver import Receiver

from .markers import Values
from .outputs import Outputs


def create_tables():
    call_command("migrate", verbosity=0, **({"shared": True} if settings.HAS_SCHEMAS else {}))
    with connection.schema_editor() as editor:
        for model in apps.get_models():
            if model.__module__.startswith(__package__):
                editor.create_model(model)


def run_cell(options, users):
    from .installation import HOSTS, Installation
    from .routes import Crawler

    values = Values()
    outputs = Outputs()
    outputs.watch_process()
    mail.outbox = []
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(*HOSTS).configure_cert(context)
    with (
        authority.cert_pem.tempfile() as bundle,
        Receiver(lambda post: installation.respond(post), context=context) as receiver,
    ):
        installation = Installation(values, outputs, receiver, authority)
        webhooks = installation.build_settings(CA_BUNDLE=bundle, **options)
        with override_settings(WEBHOOKS=webhooks):
            installation.add_endpoints()
            installation.add_access()
            installation.emit_events()
            installation.read_samples()
            installation.receive_from_provider()
            installation.cause_errors(webhooks)
            installation.report()
            unreached = Crawler(values, outputs, users).run() if users else []
            is_traced = installation.send_own_request(bundle)
            installation.collect()
    found = outputs.search(values)
    return {"found": found, "readers": outputs.list_readers(), "unreached": unreached, "is_traced": is_traced}


if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = f"{__package__}.settings"
    django.setup()
    create_tables()
    print(json.dumps(run_cell(*map(json.loads, sys.argv[1:]))))
