"""An erasure removes one person's data and nobody else's, and says what it has covered."""

import pytest
from django.apps import apps
from django.apps.registry import Apps
from django.contrib.auth.models import Group
from django.db import models, transaction
from django.urls import reverse

from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.actions.erasing import find_in_databases, gone_on
from tests.support.commands import run
from tests.support.pipeline.receiver import Receiver
from webhooks_app import emit, erase_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.destinations import https
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Event, Job, OutboxEntry
from webhooks_app.pages.jobs import describe_job
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(databases=["default", "second"])


@pytest.fixture(autouse=True)
def receiver(monkeypatch, network):
    network()
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


@pytest.fixture
def groups():
    """Return the rows 7 of `auth.Group` and of `testapp.Group`."""
    meta = type("Meta", (), {"app_label": "testapp", "managed": False})
    namesake = type("Group", (models.Model,), {"__module__": __name__, "Meta": meta})
    yield Group.objects.create(pk=7), namesake.from_db("default", ["id"], [7])
    del apps.all_models["testapp"]["group"]
    apps.clear_cache()


def emit_marked(marker, **values):
    with transaction.atomic():
        return emit("order.paid", {"text": f"marker-{marker}."}, **{"tenant": "acme", **values})


def erase(**arguments):
    job = gone_on(Job.objects.get(public_id=erase_events(**arguments)))
    assert job.state == "succeeded"
    return job


def list_sent(receiver):
    receiver.requests.clear()
    inline.run()
    return sorted(request.body.decode().split("marker-")[1].split(".")[0] for request in receiver.requests)


@pytest.mark.parametrize("is_fanned_out", [False, True])
def test_namesake_and_other_tenant_keep_their_events(receiver, groups, is_fanned_out):
    group, namesake = groups
    make_endpoint(tenant_id=None)
    emit_marked("before-the-move", owner=group, tenant="birch")
    numbers = [
        emit_marked(name, owner=row).sequence for name, row in (("own", group), ("namesake", namesake))
    ]
    for tenant in ("acme", "birch"):
        emit_marked(f"user-of-{tenant}", identity=42, tenant=tenant)
    if is_fanned_out:
        inline.fan_out()

    job = erase(owner=group)
    erase(identity=42, tenant="acme")

    assert list_sent(receiver) == ["namesake", "user-of-birch"]
    assert not find_in_databases("marker-before-the-move")
    assert describe_job(job).selection == "This covers all tenants. Tenants with matching events: 2."
    assert [*numbers, emit_marked("next", owner=namesake).sequence] == [1, 2, 3]


def test_replay_copy_of_a_namesake_is_kept(receiver, groups):
    group, namesake = groups
    endpoint = make_endpoint()
    event = emit_marked("namesake", owner=namesake)
    inline.run()
    replay(OPERATOR, endpoint, event_ids=[event.id], webhook_id="new")
    erase(owner=group)
    assert list_sent(receiver) == ["namesake"]


@pytest.mark.parametrize("stored_app", [None, "former_app"])
def test_event_without_a_known_app_is_never_missed(groups, stored_app):
    emit_marked("fanned-out", owner=groups[1])
    inline.fan_out()
    emit_marked("waiting", owner=groups[1])
    for model in (Event, OutboxEntry):
        model.objects.update(owner_app=stored_app)
    job = erase(owner=groups[0])
    assert (job.done, OutboxEntry.objects.count()) == (2, 0)
    assert "Ambiguous payloads: 2." in describe_job(job).selection


def test_model_that_only_a_migration_knows_is_erased():
    meta = type("Meta", (), {"app_label": "testapp", "apps": Apps()})
    removed = type("Removed", (models.Model,), {"__module__": __name__, "Meta": meta})
    row = removed.from_db("default", ["id"], [7])
    emit_marked("any", owner=row)
    assert erase(owner=row).done == 1


def test_name_that_a_proxy_shares_with_another_model_is_ambiguous():
    meta = type("Meta", (), {"app_label": "auth", "proxy": True})
    type("Customer", (Group,), {"__module__": __name__, "Meta": meta})
    try:
        emit_marked("of either model", owner=("customer", 7))
        emit_marked("namesake", owner=apps.get_model("testapp.Customer").from_db("default", ["id"], [7]))
        job = erase(owner=Group.objects.create(pk=7))
    finally:
        del apps.all_models["auth"]["customer"]
        apps.clear_cache()
    assert job.done == 1
    assert "Ambiguous payloads: 1." in describe_job(job).selection


@pytest.mark.parametrize(
    ("kind", "count", "is_ambiguous"),
    [("auth.group", 1, False), ("testapp.Group", 1, False), ("group", 2, True)],
)
def test_typed_kind_can_name_the_app(groups, kind, count, is_ambiguous):
    for row in groups:
        emit_marked("any", owner=row)
    output = run("webhooks_erase", "--tenant", "acme", "--owner", f"{kind}/7").out
    assert f"\n{count} events have payloads" in output
    assert ("Ambiguous payloads: 2." in output, "match no event" in output) == (is_ambiguous, False)


@pytest.mark.parametrize(
    "selection",
    [{"subject": "Invoice 7"}, {"identity": 42}, {"channel": "eu"}, {"owner": ("invoice", 7)}],
    ids=lambda selection: next(iter(selection)),
)
def test_value_that_tenants_can_share_needs_a_tenant(selection):
    values = {"subject": "Invoice 7", "identity": 42, "channels": ["eu"], "owner": ("invoice", 7)}
    for tenant in ("acme", "birch", None):
        emit_marked("any", tenant=tenant, **values)
    with pytest.raises(InvalidRequest, match="other tenants can use the same"):
        erase_events(**selection)
    with pytest.raises(InvalidRequest, match="cannot be combined"):
        erase_events(**selection, tenant="acme", all_tenants=True)
    assert not Job.objects.exists()
    assert erase(**selection, all_tenants=True).done == 3


def test_instance_needs_a_tenant_if_several_databases_have_its_table(network, groups):
    network(OUTBOX_DATABASES=["default", "second"])
    with pytest.raises(InvalidRequest, match="other tenants can use the same"):
        erase_events(owner=groups[0])


def test_chosen_event_id_needs_its_tenant():
    """The second tenant's event is stored under another ID, which cannot be found without the tenant."""
    for tenant in ("acme", "birch"):
        emit_marked(tenant, event_id="signup-5", tenant=tenant)
    emit_marked("nobody", event_id="signup-6", tenant=None)
    for options in ({}, {"all_tenants": True}):
        with pytest.raises(InvalidRequest, match="tenant"):
            erase_events(event_id="signup-5", **options)
    erase(event_id="signup-5", tenant="birch")
    erase(event_id="signup-6", all_tenants=True)
    assert OutboxEntry.objects.get().tenant_id == "acme"


@pytest.mark.parametrize("outbox", ["default", "second"])
def test_subject_is_erased(network, outbox):
    network(OUTBOX_DATABASES=["default", "second"])
    make_endpoint()
    with transaction.atomic(using=outbox):
        emit("order.paid", {}, tenant="acme", subject="ann@example.com", identity=7, using=outbox)
    inline.run()
    erase(identity=7, tenant="acme")
    assert not find_in_databases("ann@example.com")


def test_every_interface_reports_what_matches_nothing(admin_client, groups):
    event_id = emit_marked("any", owner=("user", 9)).id
    inline.fan_out()
    scope = "This covers only the matching events of the tenant acme."
    page = admin_client.post(
        reverse("admin:webhooks_app_event_erase"), {"owners": "user/9\nUser/7", "tenant_id": "acme"}
    )
    assert f"{scope} These match no event: User/7." in page.text
    output = run("webhooks_erase", "--tenant=acme", "--event", event_id, "--event", "typo", "--yes").out
    assert f"{scope} These match no event: typo." in output

    job = erase(owner=[("user", 9), ("User", 7), groups[0]], tenant="acme")

    page = admin_client.get(reverse("admin:webhooks_app_job_change", args=[job.pk]))
    assert f"{scope} Owners and event IDs that match no event: 2." in page.text
    assert page.context["title"] == "Erase selected payloads of tenant acme"


@pytest.mark.parametrize(
    ("values", "scope"),
    [
        ({"tenant_id": "acme"}, "This covers the whole tenant acme."),
        ({"owners": "order/7"}, "This covers all tenants. Tenants with matching events: 2."),
    ],
)
def test_confirmation_states_the_scope(admin_client, values, scope):
    for tenant in ("acme", "birch"):
        emit_marked("any", owner=("order", 7), tenant=tenant)
    assert scope in admin_client.post(reverse("admin:webhooks_app_event_erase"), values).text


def test_command_needs_a_tenant_to_erase():
    emit_marked("any", identity=42)
    assert "--all-tenants" in run("webhooks_erase", "--identity=42").out
    assert "--tenant is required" in run("webhooks_erase", "--identity=42", "--yes").fault
    assert run("webhooks_erase", "--identity=42", "--all-tenants", "--yes").out.endswith(
        "1 payloads removed\n"
    )
