"""One side of a two-way sync, which is built from the manual's examples. It runs commands from its input."""

import json
import sys
import threading
from wsgiref.simple_server import make_server

import django
from django.conf import settings

DIRECTORY, SECRET = sys.argv[1:]
sys.path.append(DIRECTORY)
server = make_server("127.0.0.1", 0, lambda *arguments: application(*arguments))
settings.configure(
    SECRET_KEY="a key for one side of the sync",
    DEBUG=True,
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF="urls",
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop", "webhooks_app"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{DIRECTORY}/db.sqlite3"}},
    WEBHOOKS={
        "QUEUE": "poll",
        "REQUIRE_HTTPS": False,
        "ALLOW_NETWORKS": ["127.0.0.0/8"],
        "STATIC_HOSTS": {"other.example.com": ["127.0.0.1"]},
        "INBOUND_SECRETS": {"standard": SECRET},
        "MASTER_KEYS": ["bGludCBvbmx5OiB0aGlydHktdHdvIGJ5dGVzIGtleSE="],
    },
)
django.setup()

import shop.sync  # noqa: E402, F401
from django.contrib.auth.models import User  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.core.wsgi import get_wsgi_application  # noqa: E402
from django.test import override_settings  # noqa: E402
from shop.models import Order  # noqa: E402
from shop.serializers import OrderSerializer  # noqa: E402

from webhooks_app import connect_model, create_endpoint  # noqa: E402
from webhooks_app.inbound.processing import process_due  # noqa: E402
from webhooks_app.models import OutboxEntry  # noqa: E402
from webhooks_app.worker import inline  # noqa: E402

application = get_wsgi_application()


def start(port):
    """Create the row, and send its changes to the other side."""
    override_settings(WEBHOOKS={**settings.WEBHOOKS, "EXTRA_PORTS": [port]}).enable()
    call_command("makemigrations", "shop", verbosity=0, skip_checks=True)
    call_command("migrate", verbosity=0, skip_checks=True)
    Order.objects.create(pk=7, customer=User.objects.create(pk=1))
    connect_model(
        Order,
        events={"updated": "order.updated"},
        serializer=OrderSerializer,
        tenant="customer_id",
        only_if_changed=True,
        include_previous=True,
    )
    url = f"http://other.example.com:{port}/in/standard/"
    create_endpoint(url, ["order.*"], tenant=1, secret=SECRET, filter={"context.actor": {"$ne": "sync"}})


def edit(values):
    Order.objects.update(**values)


def work():
    """Handle the received events, and return the number of requests that were sent."""
    process_due()
    return inline.run()


def show():
    order = Order.objects.get()
    return [order.status, str(order.total), OutboxEntry.objects.count()]


threading.Thread(target=server.serve_forever, daemon=True).start()
print(server.server_port, flush=True)
for line in sys.stdin:
    name, *arguments = json.loads(line)
    print(json.dumps(globals()[name](*arguments)), flush=True)
