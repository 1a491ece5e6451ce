"""The first example of the guide to model events works in a new project."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
MODELS = """
from django.db import models

class Order(models.Model):
    customer_id = models.IntegerField()
    total = models.DecimalField(max_digits=8, decimal_places=2)

class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")
"""
PROGRAM = """
import json, sys, django
from django.conf import settings

sys.path.append(sys.argv[1])
settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop", "webhooks_app"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    WEBHOOKS={"QUEUE": "poll"},
)
from webhooks_app import connect_django_webhook_models, event_type, on_event
django.setup()
event_type("order.paid")
on_event("order.*")(print)
connect_django_webhook_models(["auth.Group"])

from django.core.management import call_command
from shop.models import Order
from webhooks_app.models import OutboxEntry

call_command("migrate", run_syncdb=True, verbosity=0, skip_checks=True)
order = Order.objects.create(customer_id=7, total=5)
order.lines.create()
order.delete()
print(json.dumps([json.loads(bytes(entry.body)) for entry in OutboxEntry.objects.order_by("pk")]))
"""


@pytest.mark.long
def test_example_emits_the_events_of_an_order(tmp_path):
    """The example and the program also import the functions for `ready()` before the models are loaded."""
    page = (ROOT / "docs/howto/model-events.md").read_text()
    files = dict(re.findall(r"```python\n# (shop/\w+\.py)\n(.*?)```", page, re.DOTALL))
    (tmp_path / "shop").mkdir()
    for name, source in {**files, "shop/__init__.py": "", "shop/models.py": MODELS}.items():
        (tmp_path / name).write_text(source)
    command = [sys.executable, "-c", PROGRAM, str(tmp_path)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    events = [
        (event["type"], event["tenant_id"], event["sequence"], event["data"])
        for event in json.loads(result.stdout)
    ]
    assert events == [
        ("order.created", "7", 1, {"id": 1, "total": "5.00", "lines": []}),
        ("order.updated", "7", 2, {"id": 1, "total": "5.00", "lines": [1]}),
        ("order.deleted", "7", 3, {"id": 1, "total": "5.00", "lines": [1]}),
    ]
