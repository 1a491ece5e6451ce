"""With URL_CHANGE set to "disable", a new URL receives no events until a test succeeds."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, tenant, together
from tests.support.net.receiver import Receiver
from tests.support.pipeline.driving import due_endpoint_ids
from webhooks_app.actions.deliveries import attempt as sending
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.destinations import https
from webhooks_app.exceptions import Conflict, InvalidRequest, NotFound
from webhooks_app.models import Attempt, AuditEntry, Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.publisher import FAN_OUT

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def disable_on_url_change(network: Any) -> None:
    network(URL_CHANGE="disable")


@pytest.fixture
def moved(endpoint: Endpoint) -> Endpoint:
    """An endpoint whose URL was changed."""
    return move(endpoint)


def move(endpoint: Endpoint, name: str = "new", **changes: Any) -> Endpoint:
    """Change the host of the URL; the port stays that of the receiver."""
    host, port = f"{name}.customer.com", endpoint.url.rpartition(":")[2]
    return update_endpoint(tenant(), endpoint, {"url": f"http://{host}:{port}", **changes}).endpoint


def state() -> EndpointState:
    return EndpointState.objects.get()


def audited() -> list[str]:
    return list(AuditEntry.objects.order_by("id").values_list("action", flat=True))[1:]


def test_url_change_disables_the_endpoint(moved: Endpoint) -> None:
    row = state()
    assert (row.enabled, row.disabled_reason, row.generation) == (False, "url_changed", 2)
    assert row.disabled_at is not None
    assert audited() == ["webhook.disabled", "webhook.updated"]
    details = AuditEntry.objects.latest("id").details["host"]
    assert details["new"].startswith("new.customer.com")
    assert details["old"].startswith("hooks.customer.com")


def test_other_updates_do_not_disable_the_endpoint(endpoint: Endpoint) -> None:
    update_endpoint(tenant(), endpoint, {"url": endpoint.url, "description": "x", "method": "PUT"})
    assert state().enabled


def test_only_a_test_enables_again(moved: Endpoint) -> None:
    for attempt in (
        lambda: enable(tenant(), moved),
        lambda: update_endpoint(tenant(), moved, {"enabled": True}),
    ):
        with pytest.raises(InvalidRequest) as caught:
            attempt()
        [(path, message)] = caught.value.errors
        assert path == "enabled"
        assert "test" in message
    assert not state().enabled


def test_one_request_cannot_change_the_url_and_enable(endpoint: Endpoint) -> None:
    with pytest.raises(InvalidRequest):
        move(endpoint, enabled=True)
    assert Endpoint.objects.get().url == endpoint.url
    assert state().enabled


def test_successful_test_enables_the_endpoint_and_is_audited(
    moved: Endpoint, wakes: list[int], django_capture_on_commit_callbacks: Any
) -> None:
    EndpointState.objects.update(consecutive_failures=3)
    with django_capture_on_commit_callbacks(execute=True):
        attempt = sending.send_test(tenant(), moved)
    row = state()
    assert (row.enabled, row.disabled_reason, row.disabled_at) == (True, None, None)
    assert (row.consecutive_failures, row.generation) == (0, 3)
    assert audited()[2:] == ["webhook.tested", "webhook.enabled"]
    details = AuditEntry.objects.latest("id").details
    assert details == {"disabled_reason": "url_changed", "attempt": attempt.public_id}
    assert (set(wakes), due_endpoint_ids()) == ({FAN_OUT}, [moved.pk])
    assert Endpoint.objects.get().revision == moved.revision + 1


@pytest.mark.once
@pytest.mark.parametrize("status", [302, 404, 410, 500])
def test_a_test_that_fails_enables_nothing(moved: Endpoint, receiver: Receiver, status: int) -> None:
    receiver.status = status
    before = EndpointState.objects.values().get()
    sending.send_test(tenant(), moved)
    assert {**EndpointState.objects.values().get(), "test_failed_at": None} == before
    receiver.status = 204
    sending.send_test(tenant(), moved)
    assert state().enabled


def test_testing_the_previous_url_does_not_verify_the_new_one(
    moved: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = https.send

    def run_interleaved(config: Any, message: Any) -> Any:
        move(moved, "newer")
        return send(config, message)

    monkeypatch.setattr(https, "send", run_interleaved)
    assert sending.send_test(tenant(), moved).status == "succeeded"
    assert (state().enabled, state().disabled_reason) == (False, "url_changed")


def test_endpoint_deleted_during_the_test(moved: Endpoint, monkeypatch: pytest.MonkeyPatch) -> None:
    send = https.send

    def run_interleaved(config: Any, message: Any) -> Any:
        delete_endpoint(tenant(), moved)
        return send(config, message)

    monkeypatch.setattr(https, "send", run_interleaved)
    with pytest.raises(NotFound):
        sending.send_test(tenant(), moved)
    assert Attempt.objects.count() == 1


def test_already_disabled_endpoint_needs_verification_too(endpoint: Endpoint) -> None:
    # Otherwise a user could skip the test by disabling, changing the URL and enabling.
    disable(tenant(), endpoint)
    since = state().disabled_at
    move(endpoint)
    assert (state().disabled_reason, state().disabled_at) == ("url_changed", since)
    with pytest.raises(InvalidRequest):
        enable(tenant(), endpoint)


def test_manual_disable_does_not_bypass_verification(moved: Endpoint) -> None:
    update_endpoint(tenant(), moved, {"enabled": False})
    assert state().disabled_reason == "url_changed"


def test_second_url_change_does_not_disable_again(moved: Endpoint) -> None:
    move(moved, "newer")
    assert audited() == ["webhook.disabled", "webhook.updated", "webhook.updated"]


def test_setting_can_change_while_verification_is_pending(moved: Endpoint, network: Any) -> None:
    network(URL_CHANGE="keep")
    with pytest.raises(InvalidRequest):
        enable(tenant(), moved)
    sending.send_test(tenant(), moved)
    assert state().enabled


def test_pending_deliveries_wait_for_the_test(endpoint: Endpoint) -> None:
    later = timezone.now() + timedelta(hours=8)
    job = make_delivery(endpoint, due_at=later)
    with pytest.raises(Conflict):
        move(endpoint)
    move(endpoint, retarget_pending=True)
    assert Delivery.objects.get(pk=job.pk).due_at == later
    sending.send_test(tenant(), endpoint)
    now_due = Delivery.objects.get(pk=job.pk).due_at
    assert now_due is not None
    assert now_due <= timezone.now()


@pytest.mark.once
@pytest.mark.parametrize("reason", ["manual", "failing", "gone", "consumer"])
def test_endpoints_disabled_for_other_reasons_stay_disabled(endpoint: Endpoint, reason: str) -> None:
    disable(tenant(), endpoint, reason=reason)
    before = EndpointState.objects.values().get()
    assert sending.send_test(tenant(), endpoint).status == "succeeded"
    assert {**EndpointState.objects.values().get(), "tested_at": None, "test_failed_at": None} == before
    enable(tenant(), endpoint)
    assert state().enabled


def test_new_url_is_used_immediately_by_default(endpoint: Endpoint, network: Any) -> None:
    network(URL_CHANGE="keep")
    move(endpoint)
    assert state().enabled


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_tests_enable_once(moved: Endpoint) -> None:
    results = together(*[lambda: sending.send_test(OPERATOR, moved)] * 4)
    assert [result.status for result in results] == ["succeeded"] * 4
    assert state().enabled
    assert audited().count("webhook.enabled") == 1
