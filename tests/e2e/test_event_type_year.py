"""Follow the manual through a year of changes to event types, while events flow to real workers."""

import json
import shlex

from tests.support.manual import find_example
from webhooks_app import endpoints

from .project_releases import PAGE, Release, stop

EMAIL = "buyer@example.com"
IBAN = "DE89370400440532013000"
# The fields of each version beside `order_id`, which numbers the rounds of events.
SHAPES = {
    "order.paid@v1": {"total": "12.50", "email": EMAIL},
    "order.paid@v2": {"amount": "12.50", "contact": EMAIL},
    "order.settled@v1": {"amount": "12.50", "contact": EMAIL},
    "payout.made@v1": {"iban": IBAN, "state": "new"},
    "payout.made@v2": {"bank": IBAN, "status": "new"},
    "invoice.sent@v1": {"iban": IBAN, "email": EMAIL},
    "invoice.issued@v1": {"iban": IBAN, "email": EMAIL},
}
SETTINGS = """
INSTALLED_APPS.append("billing")
ROOT_URLCONF = "billing.urls"
WEBHOOKS |= {{"SITE_URL": "https://shop.example.com", "REDACT": {redact!r}}}
WEBHOOKS["PAYLOAD_CONVERTER"] = "billing.apps.convert"
"""
URLS = """from django.urls import include, path
urlpatterns = [path("webhooks/", include("webhooks_app.urls"))]
"""
APPS = """from django.apps import AppConfig
from webhooks_app import event_type

def convert(name, data, source, target):
    if name == "payout.made":
        names = {{"bank": "iban", "status": "state", "iban": "bank", "state": "status"}}
        return {{names.get(key, key): value for key, value in data.items()}}
    from shop import webhooks
    return webhooks.convert(name, data, source, target)

class Billing(AppConfig):
    name = "billing"

    def ready(self):
        for name, options in {types!r}.items():
            event_type(name, **options)
"""
EMIT = """from django.db import transaction
from webhooks_app import emit
with transaction.atomic(using="e2e"):
    for name, data in {events!r}:
        emit(name, data, tenant="t")"""


def describe(label):
    properties = {name: {"type": "string"} for name in SHAPES[label]}
    return {"type": "object", "properties": {"order_id": {"type": "integer"}, **properties}}


class Year:
    """The project's next code, its deployed code, and the events that each endpoint must get."""

    def __init__(self, stage):
        self.stage = stage
        self.examples = ["The customer has paid."]
        self.types = {
            "payout.made": {"schema": describe("payout.made@v1")},
            "invoice.sent": {"schema": describe("invoice.sent@v1"), "personal": ["email"]},
        }
        self.redact = {"payout.made": {"iban": "hash"}, "invoice.sent": {"iban": "drop"}}
        self.labels = ["order.paid@v1", "payout.made@v1", "invoice.sent@v1"]
        self.emitted = list(self.labels)
        # The version of each type that each endpoint expects. None means the emitted version.
        self.wanted = {
            "thin": {"order.paid": None, "payout.made": None, "invoice.sent": None},
            "fat": {"order.paid": None, "invoice.sent": None},
            "invoices": {"invoice.sent": None},
        }
        self.expected = {name: [] for name in self.wanted}
        self.round = 0
        self.emitter = self.build("first")
        self.emitter.schemas("lock")
        self.worker = self.emitter.start_worker()

    def build(self, name):
        release = Release(self.stage, name, *self.examples, "def copy_opt_ins", "def add_new_name")
        with (release.folder / "settings.py").open("a") as settings:
            settings.write(SETTINGS.format(redact=self.redact))
        (release.folder / "billing").mkdir()
        (release.folder / "billing/urls.py").write_text(URLS)
        (release.folder / "billing/apps.py").write_text(APPS.format(types=self.types))
        return release

    def flow(self):
        """Emit each type with the deployed code, without waiting for the deliveries."""
        self.round += 1
        events = []
        for label in self.emitted:
            name, _, version = label.partition("@v")
            events.append((name, {"order_id": self.round, **SHAPES[label]}))
            for endpoint, versions in self.wanted.items():
                if name in versions:
                    self.expected[endpoint].append((self.round, f"{name}@v{versions[name] or version}"))
        self.emitter.manage("shell", "-c", EMIT.format(events=events))

    def deploy(self, release):
        stop(self.worker)
        self.flow()
        self.worker = release.start_worker()
        self.emitter = release
        self.emitted = list(self.labels)
        self.flow()
        self.stage.settle()

    def pin(self, release, command, name, version):
        release.manage(*command)
        for versions in self.wanted.values():
            if name in versions:
                versions[name] = version
        self.flow()

    def diagnose(self):
        return self.emitter.manage("webhooks_doctor", status=None)


def read_command(text):
    return shlex.split(find_example(PAGE, text).source)[2:]


def test_year_of_changes(stage):
    stage.choice.webhooks["QUEUE"] = "poll"
    year = Year(stage)
    thin, fat, invoices = (
        stage.endpoint(name, events=list(versions), format="cloudevents")
        for name, versions in year.wanted.items()
    )
    opt_in = {"payload_mode": "fat", "acknowledged_fields": ["order.paid:email", "invoice.sent:email"]}
    opt_in["filter"] = {"data.email": EMAIL}
    code = f"from webhooks_app import endpoints; endpoints.update({fat.public_id!r}, **{opt_in!r})"
    year.emitter.manage("shell", "-c", code)
    year.flow()

    # Change a type, whose personal field gets a new name.
    year.examples = ["OrderPaidV2", "def convert"]
    year.labels[0] = "order.paid@v2"
    release = year.build("orders")
    release.schemas("check")
    release.schemas("lock")
    pin = read_command("--to 1 --only")
    year.pin(release, pin, "order.paid", 1)
    code = 'from shop.opt_ins import *; copy_opt_ins({"order.paid:email": "order.paid:contact"})'
    release.manage("shell", "-c", code)
    year.deploy(release)

    # Change a second type, whose redacted field gets a new name.
    previous = {1: describe("payout.made@v1")}
    year.types["payout.made"] = {
        "version": 2,
        "schema": describe("payout.made@v2"),
        "previous_schemas": previous,
    }
    year.labels[1] = "payout.made@v2"
    assert "iban" in year.build("forgetful").schemas("check", status=1)
    year.redact["payout.made"]["bank"] = "hash"
    release = year.build("payouts")
    assert release.schemas("lock").count("Warning") == 0
    year.pin(release, [word.replace("order.paid", "payout.made") for word in pin], "payout.made", 1)
    year.deploy(release)

    # An old customer subscribes to it, and gets the catalog's version.
    condition = {"$or": [{"data.email": EMAIL}, {"type": "payout.made"}]}
    endpoints.update(fat, event_types=[*fat.events, "payout.made"], filter=condition)
    year.wanted["fat"]["payout.made"] = 2
    year.flow()

    # Rename a third type.
    year.types["invoice.issued"] = dict(year.types["invoice.sent"])
    year.types["invoice.sent"]["retired"] = True
    year.redact["invoice.issued"] = year.redact["invoice.sent"]
    year.labels.append("invoice.issued@v1")
    release = year.build("invoices")
    assert release.schemas("lock").count("Warning") == 0
    year.deploy(release)
    assert f"only to retired types: 1, including {invoices.public_id}" in year.diagnose()
    code = 'from shop.subscriptions import *; add_new_name("invoice.sent", "invoice.issued", ["email"])'
    release.manage("shell", "-c", code)
    for versions in year.wanted.values():
        versions["invoice.issued"] = None
    year.flow()
    year.labels.remove("invoice.sent@v1")
    year.emitted.remove("invoice.sent@v1")
    year.flow()
    stage.settle()

    # End the first type's old version.
    upgrade = read_command("--upgrade")
    preview = release.manage(*upgrade)
    assert "To be upgraded to version 2 of order.paid: 2" in preview
    assert f"Warning for {fat.public_id}" in preview
    assert f"Warning for {thin.public_id}" not in preview
    endpoints.update(fat, filter={"$or": [*condition["$or"], {"data.contact": EMAIL}]})
    year.pin(release, [*upgrade, "--yes"], "order.paid", 2)
    stage.settle()
    year.examples = ["OrderPaidV2"]
    release = year.build("last")
    apps = release.folder / "shop/apps.py"
    source = apps.read_text().replace("previous_schemas={1: OrderPaid},", "")
    apps.write_text(source.replace('["contact", "email"]', '["contact"]'))
    release.schemas("lock")
    year.deploy(release)
    report = year.diagnose()
    assert not [
        text for text in ("REDACT", "not registered", "only to retired", "opted in") if text in report
    ]

    # Rename that type. One endpoint still has an opt-in for the ended version.
    year.types["order.settled"] = {"schema": describe("order.settled@v1"), "personal": ["contact"]}
    year.labels.append("order.settled@v1")
    release = year.build("renamed")
    (release.folder / "shop/apps.py").write_text(
        apps.read_text().replace("version=2,", "version=2, retired=True,")
    )
    year.deploy(release)
    code = 'from shop.subscriptions import *; add_new_name("order.paid", "order.settled", ["contact"])'
    release.manage("shell", "-c", code)
    for name in ("thin", "fat"):
        year.wanted[name]["order.settled"] = None
    year.flow()
    stage.settle()

    hashes = set()
    for name, expected in year.expected.items():
        received = []
        for post in stage.receiver.at(name):
            event = json.loads(post.body)
            label = event["dataschema"].rpartition("/")[2].removesuffix(".json")
            data = event["data"]
            received.append((data.pop("order_id"), label))
            withheld = {IBAN} if name == "fat" else {IBAN, EMAIL}
            if label.startswith("payout"):
                hashes.add(data.pop("iban" if label.endswith("v1") else "bank"))
            assert data == {field: value for field, value in SHAPES[label].items() if value not in withheld}
        assert sorted(set(received)) == sorted(expected)
    assert len(hashes) == 1
    assert IBAN not in hashes
