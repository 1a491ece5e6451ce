"""Removing a tenant ends its access and erases its data, leaves other tenants alone, and can be repeated."""

from collections import Counter
from dataclasses import replace
from itertools import product

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event, tenant
from tests.support.commands import run
from webhooks_app import create_portal_link, emit, remove_tenant, tenants
from webhooks_app.actions.access.api_keys import authenticate, create_api_key
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.retention import erase_outbox
from webhooks_app.actions.retention.erase import erase
from webhooks_app.exceptions import InvalidRequest, PermissionDenied
from webhooks_app.management.base import run_job
from webhooks_app.models import (
    ApiKey,
    AuditEntry,
    Delivery,
    Endpoint,
    OutboxEntry,
    OwnerSequence,
    Tenant,
    TopicSubscription,
)
from webhooks_app.runtime.ids import new_id

pytestmark = pytest.mark.django_db

NOTHING = {"credentials": 0, "subscriptions": 0, "endpoints": 0, "payloads": 0, "pending": 0}
EVERYTHING = {"credentials": 2, "subscriptions": 1, "endpoints": 2, "payloads": 2, "pending": 1}


def populate(tenant_id):
    """Give a tenant one of everything, and return its API key."""
    make_endpoint(tenant_id=tenant_id, environment="test")
    make_delivery(make_endpoint(tenant_id=tenant_id), make_event(tenant_id=tenant_id))
    emit("order.paid", {"name": "private"}, tenant=tenant_id)
    create_portal_link(tenant_id)
    times = dict.fromkeys(("next_at", "created_at", "updated_at"), timezone.now())
    TopicSubscription.objects.create(
        public_id=new_id("sub"), url="redis://broker.customer.com/orders", tenant_id=tenant_id, **times
    )
    return create_api_key(OPERATOR, scope="tenant", scope_id=tenant_id, permissions=["events:write"]).key


def count_remains(tenant_id):
    return {
        "credentials": ApiKey.objects.filter(scope="tenant", scope_id=tenant_id, revoked_at=None).count(),
        "subscriptions": TopicSubscription.objects.filter(tenant_id=tenant_id, enabled=True).count(),
        "endpoints": Endpoint.objects.filter(tenant_id=tenant_id, deleted_at=None).count(),
        "payloads": OutboxEntry.objects.filter(tenant_id=tenant_id).count(),
        "pending": Delivery.objects.filter(event__tenant_id=tenant_id, state="pending").count(),
    }


@pytest.mark.django_db(databases=["default", "second"])
def test_removal_deletes_the_tenants_counters_in_every_outbox(configure, monkeypatch):
    configure(OUTBOX_DATABASES=["default", "second"])
    monkeypatch.setattr(erase_outbox, "BATCH_SIZE", 2)
    for alias, tenant_id, number in product(["default", "second"], ["acme", "other", None], range(5)):
        emit(
            "user.changed", {}, tenant=tenant_id, owner=(f"kind{number % 2}", f"{number}@x.test"), using=alias
        )
    run_job(erase(OPERATOR, tenant_id="other"))
    run_job(remove_tenant("acme").job)
    for alias in ("default", "second"):
        assert Counter(OwnerSequence.objects.using(alias).values_list("tenant_id", flat=True)) == {
            "other": 5,
            "": 5,
        }


def test_only_the_tenant_is_removed():
    key = populate("acme")
    populate("acme ")
    partner_key = create_api_key(OPERATOR, scope="partner", scope_id="acme", permissions=[]).key
    removal = remove_tenant("acme")
    assert authenticate(key) is None
    assert authenticate(partner_key) is not None
    run_job(removal.job)
    assert count_remains("acme") == NOTHING
    assert count_remains("acme ") == EVERYTHING
    counts = {"api_keys": 1, "portal_links": 1, "topic_subscriptions": 1, "endpoints": 2, "payloads": 2}
    assert removal == tenants.TenantRemoval(**counts, job=removal.job)
    entry = AuditEntry.objects.get(action="tenant.removed")
    assert (entry.tenant_id, entry.actor_id) == ("acme", "python")
    assert entry.details == {**counts, "job": removal.job.public_id}


@pytest.mark.slow
@pytest.mark.parametrize("step", ["revoke_link", "revoke_api_key", "delete_endpoint", "erase"])
def test_repeating_completes_an_interrupted_removal(monkeypatch, step):
    populate("acme")
    real = getattr(tenants, step)

    def crash_after(*args, **kwargs):
        real(*args, **kwargs)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(tenants, step, crash_after)
        with pytest.raises(KeyboardInterrupt):
            remove_tenant("acme")
    assert not AuditEntry.objects.filter(action="tenant.removed").exists()
    run_job(remove_tenant("acme").job)
    assert count_remains("acme") == NOTHING
    assert AuditEntry.objects.filter(action="webhook.deleted").count() == 2


def test_canceled_removal_names_its_tenant_and_is_not_recorded_as_done():
    populate("acme")
    job = cancel_job(OPERATOR, remove_tenant("acme").job)
    assert (job.state, job.tenant_id) == ("cancelled", "acme")
    entries = AuditEntry.objects.filter(action__startswith="tenant.")
    assert list(entries.values_list("action", "target_id")) == [("tenant.removal_begun", "acme")]


def test_removal_is_part_of_the_callers_transaction():
    populate("7")
    with transaction.atomic():
        remove_tenant(7)
        transaction.set_rollback(True)
    assert count_remains("7") == EVERYTHING
    with transaction.atomic():
        emit("bookmark.deleted", {"name": "private"}, tenant=7)
        removal = remove_tenant(7)
    run_job(removal.job)
    assert count_remains("7") == NOTHING


class DeletedTenancy:
    """A TENANCY class whose tenant no longer exists."""

    def partner_of(self, tenant_id):
        raise LookupError(tenant_id)

    def is_suspended(self, tenant_id, partner_id):
        raise LookupError(tenant_id)

    def retention_days(self, tenant_id):
        raise LookupError(tenant_id)


def test_project_may_have_deleted_its_own_tenant_already(settings):
    populate("acme")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.DeletedTenancy"}
    run_job(remove_tenant("acme").job)
    assert count_remains("acme") == NOTHING


@pytest.mark.parametrize("value", [None, "", "x" * 129, "a\x00", ["acme"], Tenant(id="acme")])
def test_invalid_tenant_changes_nothing(value):
    endpoint = make_endpoint(tenant_id=None)
    with pytest.raises(InvalidRequest) as caught:
        remove_tenant(value)
    assert [path for path, _ in caught.value.errors] == ["tenant"]
    assert Endpoint.objects.get(deleted_at=None) == endpoint


@pytest.mark.parametrize(
    "actor", [tenant(), replace(OPERATOR, environment="test"), replace(OPERATOR, kind="staff")]
)
def test_restricted_actor_changes_nothing(actor):
    populate("acme")
    with pytest.raises(PermissionDenied):
        remove_tenant("acme", actor=actor)
    assert count_remains("acme") == EVERYTHING


def test_command_counts_first_and_then_removes():
    populate("acme")
    assert run("webhooks_remove_tenant", "acme").out == (
        "found: 1 api_keys, 1 portal_links, 1 topic_subscriptions, 2 endpoints, 2 payloads; "
        "run again with --yes to remove them\n"
    )
    assert count_remains("acme") == EVERYTHING
    result = run("webhooks_remove_tenant", "acme", "--yes")
    assert result.out.endswith("2 webhooks deleted\n2 payloads removed\n")
    assert count_remains("acme") == NOTHING
    assert run("webhooks_remove_tenant", "acme", "--yes").code == 0
    assert "nothing to remove" in run("webhooks_remove_tenant", "Acme").out
    assert "tenant" in run("webhooks_remove_tenant", "", "--yes").fault
