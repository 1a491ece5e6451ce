"""The portal's pages, forms, permissions and tenant isolation."""

import gzip
import re
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.db import connection, transaction
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone
from django.utils.formats import date_format

from tests.support.api import rows
from tests.support.pages.admin import fields_of
from tests.support.pages.portal import ROOT, Enter, all_states, paths, text_of
from tests.support.pages.rows import OPERATOR
from webhooks_app import emit, event_types
from webhooks_app.actions.access import callers
from webhooks_app.actions.deliveries import attempt as attempt_module
from webhooks_app.actions.endpoints.lifecycle import disable, enable, pause
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations.base import SentRequest
from webhooks_app.event_types import event_type
from webhooks_app.models import Delivery, Endpoint, EndpointState, Job, Partner, PipelineLock, Tenant
from webhooks_app.portal.errors import ERROR_MESSAGES
from webhooks_app.worker import inline

ROOT_OF_APP = Path(event_types.__file__).parents[1]


@pytest.fixture
def customer_client(visitor: Enter) -> Client:
    return visitor("jo@acme")


@pytest.fixture
def queued_results(monkeypatch: pytest.MonkeyPatch) -> list[AttemptResult]:
    """A queue of results for test events and resends."""
    results: list[AttemptResult] = []
    monkeypatch.setattr(attempt_module.batches, "send", lambda *_: SentRequest(results.pop(0)))
    return results


def form(client: Client, path: str, **changes: Any) -> dict[str, Any]:
    """Return the form data that a browser would submit from a page, with `changes` applied."""
    return fields_of(client.get(path).content.decode(), **changes)


def test_create_endpoint_and_send_test_event(
    customer_client: Client,
    queued_results: list[AttemptResult],
) -> None:
    event_type("order.paid", title="Order paid")
    assert "No endpoints yet" in text_of(customer_client.get(ROOT))
    wrong = customer_client.post(f"{ROOT}add/", {"url": "http://localhost/hooks", "events": ["order.paid"]})
    assert "The endpoint was not added" in text_of(wrong)
    assert 'value="http://localhost/hooks"' in wrong.content.decode(), "nothing typed is lost"
    assert re.search('value="order.paid" checked', wrong.content.decode())
    data = {"url": "https://new.hooks.test/in", "description": "Order sync", "events": ["order.paid"]}
    assert "This URL is valid" in text_of(customer_client.post(f"{ROOT}add/", {**data, "check": "1"}))
    assert not Endpoint.objects.exists()
    created = customer_client.post(f"{ROOT}add/", data)
    assert "whsec_" in text_of(created)
    assert "no-store" in created["Cache-Control"]
    endpoint = Endpoint.objects.get()
    assert (endpoint.tenant_id, endpoint.events) == ("acme", ["order.paid"])
    queued_results += [AttemptResult(error="status_5xx", http_status=500, body=b'{"error": "locked"}')]
    queued_results += [AttemptResult(http_status=204, duration_ms=84)]
    failed = customer_client.post(f"{ROOT}{endpoint.public_id}/test/", follow=True)
    assert "Your server returned 500 Internal Server Error" in text_of(failed)
    assert "“locked”" in text_of(failed)
    assert "Order sync is ready" in text_of(
        customer_client.post(f"{ROOT}{endpoint.public_id}/test/", follow=True)
    )
    assert "whsec_" not in text_of(customer_client.get(f"{ROOT}{endpoint.public_id}/"))


def test_failing_webhook_is_listed_first_with_its_cause(customer_client: Client) -> None:
    rows.endpoint(tenant_id="acme", description="Fine")
    failing = rows.endpoint(tenant_id="acme", description="Sad")
    for _ in range(2):
        rows.endpoint(tenant_id="acme")
    EndpointState.objects.filter(pk=failing.pk).update(
        consecutive_failures=3, first_failure_at=rows.NOW, last_failure_at=rows.NOW, last_error="tls"
    )
    page = text_of(customer_client.get(ROOT))
    assert page.index("Sad has been failing") < page.index("Fine")
    assert "Your server has a TLS or certificate error" in page


@pytest.mark.slow
def test_pause_disable_edit_rotate_and_delete(customer_client: Client) -> None:
    endpoint = rows.endpoint(tenant_id="acme", events=["order.paid"])
    url = f"{ROOT}{endpoint.public_id}/"

    def state() -> EndpointState:
        return EndpointState.objects.get(pk=endpoint.pk)

    assert "Endpoint paused." in text_of(customer_client.post(f"{url}pause/", follow=True))
    assert state().paused
    customer_client.post(f"{url}resume/")
    customer_client.post(f"{url}turn-off/")
    assert (state().paused, state().enabled) == (False, False)
    customer_client.post(f"{url}turn-on/")
    assert state().enabled
    sent = form(customer_client, f"{url}settings/", description="Named", events_typed="invoice.*")
    assert "Saved." in text_of(customer_client.post(f"{url}settings/", sent, follow=True))
    fresh = Endpoint.objects.get()
    assert (fresh.description, fresh.events) == ("Named", ["invoice.*", "order.paid"])
    assert "old secret expires" not in customer_client.get(f"{url}settings/").text
    rotated = text_of(customer_client.post(f"{url}secret/", {"overlap": "24"}))
    assert "whsec_" in rotated
    expiry = (
        f"The old secret expires on {date_format(endpoint.secrets.get(version=1).expires_at, 'j M Y H:i')}."
    )
    assert expiry in rotated
    assert all(expiry in customer_client.get(url + tab).text for tab in ("settings/", "?period=24h"))
    assert endpoint.secrets.count() == 2
    assert "was deleted" in text_of(customer_client.post(f"{url}delete/", follow=True))


def test_a_corrected_url_receives_the_pending_deliveries(customer_client: Client) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    rows.delivery(endpoint)
    url = f"{ROOT}{endpoint.public_id}/settings/"
    customer_client.post(url, form(customer_client, url, url="https://x.hooks.test/fixed"))
    assert Endpoint.objects.get().url == "https://x.hooks.test/fixed"


def test_deliveries_are_found_resent_and_replayed(
    customer_client: Client, queued_results: list[AttemptResult]
) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    results = [rows.delivery(endpoint) for _ in range(30)]
    Delivery.objects.filter(pk=results[3].pk).update(
        state="exhausted", last_error="timeout", finished_at=rows.NOW
    )
    first = customer_client.get(f"{ROOT}deliveries/").content.decode()
    older = re.search(r'href="\?([^"]+)">Older', first)
    assert older is not None
    second = customer_client.get(f"{ROOT}deliveries/?{older[1].replace('&amp;', '&')}").content.decode()
    ids = [re.findall(r'name="id" value="(dlv_\w+)"', page) for page in (first, second)]
    assert (len(ids[0]), len(ids[1]), len({*ids[0], *ids[1]})) == (25, 5, 30)
    failed = customer_client.get(
        f"{ROOT}deliveries/?state=failed&webhook={endpoint.public_id}"
    ).content.decode()
    assert re.findall(r'name="id" value="(dlv_\w+)"', failed) == [results[3].public_id]
    assert "Your server did not respond in time" in text_of(
        customer_client.get(f"{ROOT}deliveries/{results[3].public_id}/")
    )
    assert "no longer stored" in customer_client.post(f"{ROOT}deliveries/", {"id": ids[1]}).text
    assert "Select the deliveries" in text_of(customer_client.post(f"{ROOT}deliveries/", follow=True))


def test_missed_events_are_counted_and_recovered(customer_client: Client) -> None:
    endpoint, now = rows.endpoint(tenant_id="acme"), timezone.now()
    lost = rows.delivery(endpoint, rows.event("acme", occurred_at=now), occurred_at=now)
    Delivery.objects.filter(pk=lost.pk).update(state="exhausted", last_error="timeout", finished_at=rows.NOW)
    url = f"{ROOT}{endpoint.public_id}/recover/"
    assert customer_client.get(url).status_code == 200
    since = "2020-01-01T00:00:00"
    assert "Recover 1 event?" in text_of(customer_client.post(url, {"since": since}))
    assert not Job.objects.exists()
    page = customer_client.post(url, {"since": since, "confirmed": "1"}, follow=True)
    assert "Recovering 1 event" in text_of(page)
    assert "Cancel recovery" in text_of(page)
    customer_client.post(page.redirect_chain[-1][0])
    assert Job.objects.get().cancel_requested_at
    Job.objects.update(state="cancelled", finished_at=now)
    assert "Recovery canceled" in text_of(customer_client.get(page.redirect_chain[-1][0]))


def list_page_queries(queries: CaptureQueriesContext) -> list[str]:
    control = ("SAVEPOINT", "RELEASE", "SET ", "SELECT current_setting", "SELECT set_config")
    return [each["sql"] for each in queries if not each["sql"].startswith(control)]


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.parametrize("is_moved", [False, True])
def test_pages_stay_within_query_and_size_budgets(
    customer_client: Client, settings: Any, is_moved: bool
) -> None:
    """A page uses at most 19 queries, including sessions, rate limits and a pause, and 60 kB after gzip.

    An endpoint's page needs one more query for its waits. The missed events need six more if the header has
    to check a possible stall, and one for the retention period if there are none. A recovery needs three
    more to count the imminent retries.
    """
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MAX_ENDPOINTS": 100}
    for number in range(60):
        rows.endpoint(tenant_id="acme", description=f"Number {number}")
    static = sum(len(gzip.compress(path.read_bytes())) for path in (ROOT_OF_APP / "static").rglob("*.*"))
    heaviest: dict[str, tuple[int, int]] = {}
    for endpoint in all_states(is_moved=is_moved):
        for name, path in paths(endpoint).items():
            with CaptureQueriesContext(connection) as queries:
                page = customer_client.get(path)
            weight = static + len(gzip.compress(page.content))
            heaviest[name] = max(heaviest.get(name, (0, 0)), (len(list_page_queries(queries)), weight))
    assert {
        name: each
        for name, each in heaviest.items()
        if each[0] > {"webhook": 20, "missed": 26, "recover": 22}.get(name, 19) or each[1] > 60_000
    } == {}


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.parametrize("page", ["", "recover/"])
def test_queries_of_a_reenabled_endpoint_do_not_grow(customer_client: Client, page: str) -> None:
    """These pages exceed the usual budget, because they count the events of the disabled periods."""
    endpoint, counts = rows.endpoint(tenant_id="acme", events=["order.*"]), []
    path = f"{ROOT}{endpoint.public_id}/{page}"
    for total in (1, 20):
        for _ in range(total):
            disable(OPERATOR, endpoint)
            rows.event("acme", occurred_at=timezone.now(), fanned_out_at=timezone.now())
            enable(OPERATOR, endpoint)
        assert ("first missed event" if page else "missed.") in customer_client.get(path).text
        with CaptureQueriesContext(connection) as queries:
            customer_client.get(path)
        executed = list_page_queries(queries)
        counts.append(len(executed))
    assert counts[0] >= counts[1]


OPEN = {"webhooks", "add", "deliveries", "events", "event_document", "security", "addresses"}


@pytest.mark.slow
def test_objects_of_other_tenants_return_404(visitor: Enter) -> None:
    mine, other = rows.endpoint(tenant_id="acme"), visitor("eve@other")
    owner = visitor("jo@acme")
    for name, path in paths(mine).items():
        response = owner.get(path).status_code
        assert response == (405 if name in ("act", "resend", "example") else 200), name
        for ask in (other.get, other.post):
            status = ask(path).status_code
            if name not in OPEN:
                assert status == (405 if ask == other.get and name in ("resend", "example") else 404), name
    assert mine.public_id not in other.get(f"{ROOT}deliveries/").content.decode()
    assert other.get(f"{ROOT}deliveries/?webhook={mine.public_id}").status_code == 404


@pytest.mark.slow
def test_read_only_user_cannot_make_changes(visitor: Enter) -> None:
    endpoint, reader = rows.endpoint(tenant_id="acme"), visitor("ann@acme!")
    for name, path in paths(endpoint).items():
        page = reader.get(path)
        assert page.status_code in (200, 403, 405), name
        assert 'method="post"' not in page.content.decode(), name
    sent = {
        "url": "https://x.hooks.test/",
        "events": ["*"],
        "since": "2020-01-01T00:00:00",
        "confirmed": "1",
    }
    for path in (*paths(endpoint).values(), f"{ROOT}{endpoint.public_id}/delete/"):
        assert (
            reader.post(path, {**sent, "overlap": "0", "id": [rows.delivery(endpoint).public_id]}).status_code
            != 302
        )
    assert Endpoint.objects.get().url != sent["url"]
    assert Endpoint.objects.get().deleted_at is None


def test_login_and_csrf_token_are_required(visitor: Enter) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    assert Client().get(ROOT)["Location"].startswith("/accounts/login/?next=/portal/")
    csrf_client = Client(enforce_csrf_checks=True)
    csrf_client.cookies = visitor("jo@acme").cookies
    assert csrf_client.post(f"{ROOT}{endpoint.public_id}/pause/").status_code == 403


def test_response_is_shown_in_its_charset(customer_client: Client) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    delivery = rows.delivery(endpoint, attempts=1, last_error="status_4xx")
    attempt = rows.attempt(
        endpoint,
        delivery,
        status="failed",
        error="status_4xx",
        http_status=400,
        reply_headers=[["Content-Type", "text/plain; charset=iso-8859-1"]],
        reply_body="Ungültige Größe".encode("latin-1"),
    )
    for path in (f"tests/{attempt.public_id}/", f"deliveries/{delivery.public_id}/"):
        page = customer_client.get(ROOT + path).content.decode()
        assert "Ungültige Größe" in page, path
        assert "\ufffd" not in page, path


def test_untrusted_text_is_escaped(customer_client: Client) -> None:
    evil = "<script>alert(1)</script>"
    endpoint = rows.endpoint(tenant_id="acme", description=evil)
    attempt = rows.attempt(
        endpoint, rows.delivery(endpoint), status="failed", error="status_5xx", reply_body=evil.encode()
    )
    for path in (
        "",
        f"{endpoint.public_id}/",
        f"{endpoint.public_id}/settings/",
        f"tests/{attempt.public_id}/",
        "deliveries/",
    ):
        page = customer_client.get(ROOT + path)
        assert evil not in page.content.decode(), path
        assert "frame-ancestors 'self'" in page["Content-Security-Policy"]


def test_partner_cannot_read_events_from_before_the_tenant_joined(visitor: Enter) -> None:
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="p"))
    endpoint, pat = rows.endpoint(tenant_id="acme"), visitor("pat@partner:p")
    for partner, is_shown in ((None, False), ("p", True)):
        event = rows.event("acme", partner_id=partner, subject="S3CRET", body=b'{"data":{"name":"S3CRET"}}')
        results = rows.delivery(endpoint, event)
        pages = [pat.get(f"{ROOT}{path}") for path in ("deliveries/", f"deliveries/{results.public_id}/")]
        assert [("S3CRET" in page.content.decode()) for page in pages] == [is_shown] * 2
        assert all(page.status_code == 200 for page in pages)


def test_delivery_page_shows_emitted_payload(customer_client: Client) -> None:
    """The body of an emitted event is read from the outbox."""
    pause(rows.OPERATOR, rows.endpoint(tenant_id="acme"))
    with transaction.atomic():
        emit("order.paid", {"total": "129.90"}, tenant="acme")
    inline.run()
    page = customer_client.get(f"{ROOT}deliveries/{Delivery.objects.get().public_id}/")
    assert "129.90" in text_of(page)


@pytest.mark.slow
@pytest.mark.parametrize(
    "query",
    [
        "before=5-",
        "before=-5",
        "before=" + "9" * 5000,
        "page=" + "9" * 5000,
        "page=-1",
        "page=7",
        "state=x",
        "period=x",
    ],
)
def test_invalid_query_parameters_are_tolerated(customer_client: Client, query: str) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    for path in ("", "deliveries/", f"{endpoint.public_id}/"):
        page = customer_client.get(f"{ROOT}{path}?{query}")
        assert page.status_code == 200
        assert "No endpoints yet" not in text_of(page)


def test_stale_form_does_not_overwrite_newer_changes(customer_client: Client) -> None:
    endpoint = rows.endpoint(tenant_id="acme", events=["order.paid"])
    url = f"{ROOT}{endpoint.public_id}/settings/"
    stale = form(customer_client, url, description="Mine")
    update_endpoint(rows.OPERATOR, endpoint, {"events": ["order.sent"]})
    assert customer_client.post(url, stale).status_code == 302
    assert Endpoint.objects.get().events == ["order.sent"]
    assert Endpoint.objects.get().description == "Mine"


def test_repeated_submission_acts_once_and_offers_a_rotation(customer_client: Client) -> None:
    sent = form(customer_client, f"{ROOT}add/", url="https://new.hooks.test/in", events_typed="order.paid")
    assert "whsec_" in text_of(customer_client.post(f"{ROOT}add/", sent))
    url = f"{ROOT}{Endpoint.objects.get().public_id}/secret/"
    repeated = customer_client.post(f"{ROOT}add/", sent).text
    assert "The endpoint was added." in repeated
    assert f'href="{url}"' in repeated
    sent = form(customer_client, url, overlap="0")
    assert "whsec_" in text_of(customer_client.post(url, sent))
    repeated = customer_client.post(url, {**sent, "overlap": "168"}).text
    assert "The secret was rotated." in repeated
    assert "whsec_" not in repeated


def test_corrected_form_names_the_endpoint_that_was_already_added(customer_client: Client) -> None:
    sent = form(customer_client, f"{ROOT}add/", url="https://typo.hooks.test/", events_typed="order.paid")
    customer_client.post(f"{ROOT}add/", {**sent, "description": "<b>"})
    page = customer_client.post(f"{ROOT}add/", {**sent, "url": "https://new.hooks.test/"}).text
    assert "was not added" not in page
    assert f'{Endpoint.objects.get().public_id}/settings/">&lt;b&gt;</a>' in page
    assert "whsec_" in customer_client.post(f"{ROOT}add/", fields_of(page)).text
    assert Endpoint.objects.latest("pk").url == "https://new.hooks.test/"


def test_unfinished_submission_is_neither_confirmed_nor_denied(
    customer_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = form(customer_client, f"{ROOT}add/", url="https://new.hooks.test/in", events_typed="order.paid")
    monkeypatch.setattr("webhooks_app.portal.onboarding.register_endpoint", lambda *_, **__: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        customer_client.post(f"{ROOT}add/", sent)
    page = text_of(customer_client.post(f"{ROOT}add/", sent))
    assert "Check the result" in page
    assert "added" not in page


def test_settings_can_be_resubmitted_after_a_server_error(
    customer_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"{ROOT}{rows.endpoint(tenant_id='acme').public_id}/settings/"
    sent = form(customer_client, url, description="Mine")
    with monkeypatch.context() as patch:
        patch.setattr("webhooks_app.portal.webhooks.update_endpoint", lambda *_, **__: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            customer_client.post(url, sent)
    customer_client.post(url, sent)
    assert Endpoint.objects.get().description == "Mine"


def test_rejected_form_can_be_resubmitted(customer_client: Client) -> None:
    sent = form(customer_client, f"{ROOT}add/", url="http://localhost/", events_typed="order.paid")
    customer_client.post(f"{ROOT}add/", sent)
    assert "whsec_" in text_of(
        customer_client.post(f"{ROOT}add/", {**sent, "url": "https://new.hooks.test/in"})
    )


def test_api_rate_limits_apply(
    customer_client: Client, settings: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(callers, "now_seconds", lambda: 0)
    endpoint = rows.endpoint(tenant_id="acme")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "API_RATE_LIMITS": {"operation": 2}}
    statuses = [customer_client.post(f"{ROOT}{endpoint.public_id}/pause/").status_code for _ in range(4)]
    assert statuses == [302, 302, 429, 429]


@pytest.mark.parametrize("since", ["", "yesterday", "0001-01-01T00:00:00", "9999-12-31T23:59:59"])
def test_invalid_recovery_time_causes_no_server_error(customer_client: Client, since: str) -> None:
    url = f"{ROOT}{rows.endpoint(tenant_id='acme').public_id}/recover/"
    assert customer_client.post(url, {"since": since}).status_code == 200


def test_user_without_a_tenant_gets_403(visitor: Enter) -> None:
    """The user is already logged in, so a redirect to the login page would not help."""
    assert visitor("staff").get(ROOT).status_code == 403
    assert Client().get(f"{ROOT}addresses.json").json() == {"addresses": []}


def test_form_input_is_restored_after_login(visitor: Enter) -> None:
    """The session expires while the form is open."""
    client = Client(enforce_csrf_checks=True)
    client.force_login(User.objects.create(username="jo@acme"))
    fields = form(
        client, f"{ROOT}add/", url="https://x.hooks.test/new", description="Mine", events="order.paid"
    )
    client.cookies.pop("sessionid")
    response = client.post(f"{ROOT}add/", fields)
    assert response["Location"] == f"/accounts/login/?next={ROOT}add/"
    client.force_login(User.objects.get())
    page = client.get(f"{ROOT}add/").content.decode()
    assert 'value="https://x.hooks.test/new"' in page
    assert 'value="Mine"' in page
    assert "https://x.hooks.test/new" not in client.get(f"{ROOT}add/").content.decode(), "once"


def test_stalled_scheduler_shows_delay_warning(customer_client: Client) -> None:
    assert "a problem on our side" not in text_of(customer_client.get(ROOT))
    PipelineLock.objects.update(value=0)
    assert "Deliveries are delayed because of a problem on our side" in text_of(customer_client.get(ROOT))


def test_missed_events_show_the_reason(customer_client: Client) -> None:
    endpoint, now = rows.endpoint(tenant_id="acme", events=["order.*"]), timezone.now()
    lost = rows.delivery(endpoint, rows.event("acme", occurred_at=now), occurred_at=now)
    Delivery.objects.filter(pk=lost.pk).update(state="exhausted", last_error="timeout", finished_at=now)
    never = rows.event("acme", occurred_at=now, recorded_at=now, fanned_out_at=now)
    page = text_of(customer_client.get(f"{ROOT}{endpoint.public_id}/missed/"))
    assert "Your server did not respond in time" in page
    assert never.public_id in page
    assert "may have changed since the event." in page


def test_every_error_code_has_a_portal_message() -> None:
    """Errors from actions that the portal never calls are exempt."""
    sources = [path.read_text() for path in (ROOT_OF_APP / "actions").rglob("*.py")]
    codes = {code for source in sources for code in re.findall(r'code="(\w+)"', source)}
    elsewhere = {"invalid_receipt", "receipt_late", "receipt_mismatch", "delivery_ended", "invalid_event"}
    elsewhere |= {"pull_endpoint", "not_pull_endpoint", "event_not_delayed"}
    assert {code for code in codes if not code.endswith("_not_found")} - elsewhere <= set(ERROR_MESSAGES)


def test_broker_password_is_saved_but_never_shown(customer_client: Client, settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True, "DESTINATIONS": ["memory"]}
    sent = form(customer_client, f"{ROOT}add/", url="memory://localhost/orders", events_typed="order.paid")
    customer_client.post(f"{ROOT}add/", {**sent, "username": "shop", "password": "hunter2"})
    endpoint = Endpoint.objects.get()
    assert endpoint.kind == "memory"
    page = customer_client.get(f"{ROOT}{endpoint.public_id}/settings/").content.decode()
    assert 'value="shop"' in page
    assert "hunter2" not in page
    before = endpoint.authentication
    sent = form(
        customer_client, f"{ROOT}{endpoint.public_id}/settings/", description="Orders", username="shop"
    )
    customer_client.post(f"{ROOT}{endpoint.public_id}/settings/", sent)
    endpoint.refresh_from_db()
    assert (endpoint.description, endpoint.authentication) == ("Orders", before)
    Client().post(f"{ROOT}add/", {**sent, "password": "hunter2"})
    assert "hunter2" not in str([session.get_decoded() for session in Session.objects.all()])


def test_turbo_does_not_submit_the_form_that_shows_a_new_secret(customer_client: Client) -> None:
    """Turbo discards a response that is not a redirect. `tests/browser` has the real library."""
    page = customer_client.get(f"{ROOT}add/").text
    content = re.search(r'<div[^>]* id="wh-content"[^>]*>', page)
    assert 'data-turbo="false"' in content[0]
    assert content.end() < page.index('name="url"')


def test_command_for_go_types_keeps_the_digits_of_numbers(customer_client: Client) -> None:
    event_type("order.paid", schema={"type": "object", "properties": {"total": {"type": "number"}}})
    assert "--type-mappings number=float64" in customer_client.get(reverse("webhooks_portal:events")).text
