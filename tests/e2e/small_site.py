"""A WSGI application that takes a while for each webhook, and then writes the event's ID to its log."""

import time

RESPONSE_SECONDS = 0.3
LOG_PREFIX = "Handled "


def application(environ, start_response):
    environ["wsgi.input"].read()
    time.sleep(RESPONSE_SECONDS)
    print(LOG_PREFIX + environ["HTTP_WEBHOOK_ID"], flush=True)
    start_response("204 No Content", [])
    return []
