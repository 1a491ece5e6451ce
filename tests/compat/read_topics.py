"""Read topics with any release since 0.2.0: `python -m tests.compat.read_topics TOTAL URL ...`.

The script subscribes where necessary, reads each topic until it has produced TOTAL events, and prints the
results. Version 0.2.0 crashes after it has stored the last records, before it can acknowledge them.
"""

import json
import sys
import time
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec

import django
from django.conf import settings
from django.core.management import call_command
from django.utils import timezone

TIMEOUT_SECONDS = 90


def read(url, total):
    from webhooks_app.actions.access.actor import operator
    from webhooks_app.models import OutboxEntry, TopicSubscription

    is_current = find_spec("webhooks_app.topics") is not None
    package = "webhooks_app.topics" if is_current else "webhooks_app.sources.topics"
    reading, claims, subscriptions = (
        import_module(f"{package}.{name}") for name in ("reading", "claims", "subscriptions")
    )
    rows, deadline = TopicSubscription.objects.filter(url=url), time.monotonic() + TIMEOUT_SECONDS

    def is_finished():
        return rows.get().events >= total or time.monotonic() > deadline

    def store_and_crash(*arguments):
        import_module(f"{package}.store").store(*arguments)
        if is_finished():
            raise SystemExit

    if not rows.exists():
        actor = operator("command", "tests")
        subscriptions.create_subscription(actor, url=url, start="earliest", event_type="a.b", tenant_id=url)
    TopicSubscription.objects.update(enabled=False)
    rows.update(enabled=True, next_at=timezone.now())
    if is_current:
        subscription = claims.claim_subscription("default")
        reading.read_topic("default", subscription, stopping=is_finished, sleep=time.sleep)
    else:
        reading.store = store_and_crash
        with suppress(SystemExit):
            reading.read_topic("default", claims.claim("default"), stopping=is_finished, rest=time.sleep)
    bodies = OutboxEntry.objects.filter(tenant_id=url).values_list("body", flat=True)
    numbers = sorted(json.loads(bytes(body))["data"]["n"] for body in bodies)
    return {"numbers": numbers, **rows.values("error", "repeats").get()}


if __name__ == "__main__":
    settings.WEBHOOKS |= {"DEV_RECEIVERS": True, "TOPIC_SOURCES": ["kafka", "nats"]}
    django.setup()
    call_command("migrate", "webhooks_app", verbosity=0)
    print(json.dumps([read(url, int(sys.argv[1])) for url in sys.argv[2:]]))
