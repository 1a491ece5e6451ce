"""Send the stored events to a real receiver, for a package's `check_current_code()`.

The package's settings must leave out `OutboxOnlyRouter`, so that all of the app's tables exist.
"""

import time
from contextlib import contextmanager

from django.conf import settings
from django.test import override_settings

import webhooks_app
from tests.support.net.receiver import Receiver

TIMEOUT_SECONDS = 60


@contextmanager
def receive(event_types, **options):
    """Create an endpoint with the path `in`, and yield its receiver. The default owner is the platform."""
    with Receiver(status=204, keep_alive=False) as receiver:
        network = {
            "REQUIRE_HTTPS": False,
            "ALLOW_NETWORKS": ["127.0.0.0/8"],
            "STATIC_HOSTS": {"hooks.customer.com": ["127.0.0.1"]},
            "EXTRA_PORTS": [receiver.port],
        }
        with override_settings(WEBHOOKS=settings.WEBHOOKS | network):
            url = f"http://hooks.customer.com:{receiver.port}/in"
            webhooks_app.create_endpoint(url, event_types, platform="tenant" not in options, **options)
            yield receiver


def deliver_all():
    from webhooks_app.models import Delivery
    from webhooks_app.worker import inline

    deadline = time.monotonic() + TIMEOUT_SECONDS
    inline.run()
    # django-cachalot does not cache a query with a random order.
    while Delivery.objects.filter(state="pending").order_by("?").first():
        assert time.monotonic() < deadline, "A delivery is still pending."
        time.sleep(0.1)
        inline.run()
