"""A customer's developer follows the page from an empty database to a live copy."""

import json
import os
import subprocess
import threading
from contextlib import closing

import pytest
from werkzeug.serving import make_server

from tests.support.actions.builders import OPERATOR
from tests.support.manual import find_example
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import connect_model
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import Tenant
from webhooks_app.worker import inline

EVENTS = {"created": "comment.created", "updated": "comment.updated", "deleted": "comment.deleted"}
ORDER_EVENTS = {"created": "order.created"}


def run_command(text, **variables):
    source = find_example("howto/copy.md", text).source
    environment = {"PATH": os.environ["PATH"], **variables}
    return json.loads(subprocess.check_output(["sh", "-c", source], env=environment, timeout=TIMEOUT_SECONDS))


@pytest.mark.slow
def test_page(shop, customer, run_example, live_server, *, configure, monkeypatch, tmp_path):
    """The shop's orders stand for comments."""
    monkeypatch.chdir(tmp_path)
    connect_model(
        shop.Order,
        events=EVENTS,
        serializer=lambda order: {"id": order.pk, "text": order.status},
        tenant="customer_id",
        owner=lambda order: order,
        backfill=True,
    )
    kept, edited, deleted = (shop.Order.objects.create(customer=customer, status="old") for _ in range(3))
    tenant = Tenant.objects.create(pk=customer.pk)
    key = create_api_key(OPERATOR, scope="tenant", scope_id=str(tenant.pk), permissions=["webhooks:manage"])
    comments = run_example("howto/copy.md", "# comments.py")
    server = make_server("127.0.0.1", 0, lambda *arguments: application.app(*arguments))
    with closing(server.socket):
        configure(REQUIRE_HTTPS=False, EXTRA_PORTS=[server.port])
        access = {"API": f"{live_server.url}/webhooks", "API_KEY": key.key}
        url = f"http://hooks.example.com:{server.port}/"
        created = run_command('"$RECEIVER_URL"', **access, RECEIVER_URL=url)
        monkeypatch.setenv("WEBHOOK_SECRET", created["secret"])
        application = run_example("howto/copy.md", "# receiver.py")
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            assert run_command("/backfill", **access, WEBHOOK_ID=created["id"])["total"] == 3
            inline.run_jobs()
            edited.status = "new"
            edited.save()
            keys = [kept.pk, edited.pk, deleted.pk]
            deleted.delete()
            inline.run()
        finally:
            server.shutdown()
            thread.join()
    assert list(map(comments.get_comment, keys)) == [
        {"id": kept.pk, "text": "old"},
        {"id": edited.pk, "text": "new"},
        None,
    ]


def test_backfill_from_python(shop, customer, run_example, deliver):
    select_orders = run_example("reference/model-events.md", "def select_orders(").select_orders
    connect_integration = run_example("howto/model-events.md", "def connect_integration(").connect_integration
    order = shop.Order.objects.create(customer=customer)
    connect_model(
        shop.Order,
        events=ORDER_EVENTS,
        serializer=lambda order: {"id": order.pk},
        tenant=lambda order: order.customer_id,
        backfill=select_orders,
    )
    connect_integration(customer.pk + 1, "https://hooks.example.com/empty")
    connect_integration(customer, "https://hooks.example.com/in")
    assert deliver() == [("order.created", {"id": order.pk})]
