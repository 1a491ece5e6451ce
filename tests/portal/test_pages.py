"""What customers see and do: their own webhooks alone, by plain links and forms."""

import gzip
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.core.cache import cache
from django.db import connection, transaction
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.admin.pages import fields_of
from tests.api import rows
from webhooks_app import emit, event_types
from webhooks_app.actions.deliveries import attempt as attempt_module
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations.base import Sent
from webhooks_app.event_types import event_type
from webhooks_app.models import Delivery, Endpoint, EndpointState, Job, Partner, PipelineLock, Tenant
from webhooks_app.portal.refusals import WORDS
from webhooks_app.portal.urls import urlpatterns
from webhooks_app.worker import inline

Enter = Callable[[str], Client]
ROOT = "/portal/"
ROOT_OF_APP = Path(event_types.__file__).parents[1]


@pytest.fixture
def jo(visitor: Enter) -> Client:
    return visitor("jo@acme")


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> list[AttemptResult]:
    """What the customer's server answers to tests and resends."""
    found: list[AttemptResult] = []
    monkeypatch.setattr(attempt_module.batches, "send", lambda *_: Sent(found.pop(0)))
    return found


def text_of(response: Any) -> str:
    """What a page says."""
    page = re.sub(r"(?s)<(script|style|svg).*?</\1>|<[^>]+>", " ", response.content.decode())
    return re.sub(r"\s+", " ", page)


def form(client: Client, path: str, **changes: Any) -> dict[str, Any]:
    """What a browser sends from a page, with some fields changed."""
    return fields_of(client.get(path).content.decode(), **changes)


def test_from_nothing_to_a_first_test(
    jo: Client, answers: list[AttemptResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_types, "_types", {})
    event_type("order.paid", title="Order paid")
    assert "No webhook yet" in text_of(jo.get(ROOT))
    wrong = jo.post(f"{ROOT}add/", {"url": "http://localhost/hooks", "events": ["order.paid"]})
    assert "The webhook was not added" in text_of(wrong)
    assert 'value="http://localhost/hooks"' in wrong.content.decode(), "nothing typed is lost"
    assert re.search('value="order.paid" checked', wrong.content.decode())
    given = {"url": "https://new.hooks.test/in", "description": "Order sync", "events": ["order.paid"]}
    assert "This address can be used" in text_of(jo.post(f"{ROOT}add/", {**given, "check": "1"}))
    assert not Endpoint.objects.exists()
    made = jo.post(f"{ROOT}add/", given)
    assert "whsec_" in text_of(made)
    assert "no-store" in made["Cache-Control"]
    endpoint = Endpoint.objects.get()
    assert (endpoint.tenant_id, endpoint.events) == ("acme", ["order.paid"])
    answers += [AttemptResult(error="status_5xx", http_status=500, body=b'{"error": "locked"}')]
    answers += [AttemptResult(http_status=204, duration_ms=84)]
    failed = jo.post(f"{ROOT}{endpoint.public_id}/test/", follow=True)
    assert "Your server answers 500 Internal Server Error" in text_of(failed)
    assert "“locked”" in text_of(failed)
    assert "Order sync is ready" in text_of(jo.post(f"{ROOT}{endpoint.public_id}/test/", follow=True))
    assert "whsec_" not in text_of(jo.get(f"{ROOT}{endpoint.public_id}/"))


def test_a_failing_webhook_comes_first_and_says_why(jo: Client) -> None:
    rows.endpoint(tenant_id="acme", description="Fine")
    sad = rows.endpoint(tenant_id="acme", description="Sad")
    for _ in range(2):
        rows.endpoint(tenant_id="acme")
    EndpointState.objects.filter(pk=sad.pk).update(
        consecutive_failures=3, first_failure_at=rows.NOW, last_failure_at=rows.NOW, last_error="tls"
    )
    page = text_of(jo.get(ROOT))
    assert page.index("Sad has been failing") < page.index("Fine")
    assert "Your certificate or encryption is faulty" in page


def test_switches_settings_and_the_secret(jo: Client) -> None:
    endpoint = rows.endpoint(tenant_id="acme", events=["order.paid"])
    place = f"{ROOT}{endpoint.public_id}/"

    def state() -> EndpointState:
        return EndpointState.objects.get(pk=endpoint.pk)

    assert "Paused." in text_of(jo.post(f"{place}pause/", follow=True))
    assert state().paused
    jo.post(f"{place}resume/")
    jo.post(f"{place}turn-off/")
    assert (state().paused, state().enabled) == (False, False)
    jo.post(f"{place}turn-on/")
    assert state().enabled
    sent = form(jo, f"{place}settings/", description="Named", events_typed="invoice.*")
    assert "Saved." in text_of(jo.post(f"{place}settings/", sent, follow=True))
    fresh = Endpoint.objects.get()
    assert (fresh.description, fresh.events) == ("Named", ["order.paid", "invoice.*"])
    assert "whsec_" in text_of(jo.post(f"{place}secret/", {"overlap": "24"}))
    assert endpoint.secrets.count() == 2
    assert "was deleted" in text_of(jo.post(f"{place}delete/", follow=True))


def test_deliveries_are_found_resent_and_replayed(jo: Client, answers: list[AttemptResult]) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    found = [rows.delivery(endpoint) for _ in range(30)]
    Delivery.objects.filter(pk=found[3].pk).update(
        state="exhausted", last_error="timeout", finished_at=rows.NOW
    )
    first = jo.get(f"{ROOT}deliveries/").content.decode()
    older = re.search(r'href="\?([^"]+)">Older', first)
    assert older is not None
    second = jo.get(f"{ROOT}deliveries/?{older[1].replace('&amp;', '&')}").content.decode()
    ids = [re.findall(r'name="id" value="(dlv_\w+)"', page) for page in (first, second)]
    assert (len(ids[0]), len(ids[1]), len({*ids[0], *ids[1]})) == (25, 5, 30)
    failed = jo.get(f"{ROOT}deliveries/?state=failed&webhook={endpoint.public_id}").content.decode()
    assert re.findall(r'name="id" value="(dlv_\w+)"', failed) == [found[3].public_id]
    assert "Your server does not answer in time" in text_of(jo.get(f"{ROOT}deliveries/{found[3].public_id}/"))
    assert jo.post(f"{ROOT}deliveries/", {"id": ids[1]}).status_code == 302
    assert "Tick the deliveries" in text_of(jo.post(f"{ROOT}deliveries/"))


def test_what_was_missed_is_counted_and_recovered(jo: Client) -> None:
    endpoint, now = rows.endpoint(tenant_id="acme"), timezone.now()
    lost = rows.delivery(endpoint, rows.event("acme", occurred_at=now), occurred_at=now)
    Delivery.objects.filter(pk=lost.pk).update(state="exhausted", last_error="timeout", finished_at=rows.NOW)
    place = f"{ROOT}{endpoint.public_id}/recover/"
    assert jo.get(place).status_code == 200
    since = "2020-01-01T00:00:00"
    assert "Recover 1 event?" in text_of(jo.post(place, {"since": since}))
    assert not Job.objects.exists()
    page = jo.post(place, {"since": since, "confirmed": "1"}, follow=True)
    assert "Recovering 1 event" in text_of(page)
    assert "Stop" in text_of(page)
    jo.post(page.redirect_chain[-1][0])
    assert Job.objects.get().cancel_requested_at


def paths(endpoint: Endpoint) -> dict[str, str]:
    """Every page, about somebody's webhook."""
    ids = {
        "delivery": rows.delivery(endpoint).public_id,
        "resend": rows.delivery(endpoint).public_id,
        "tested": rows.attempt(endpoint).public_id,
        "recovery": rows.job(endpoint).public_id,
    }
    found = {}
    for pattern in (each for each in urlpatterns if each.name != "enter"):  # which takes no login
        path = str(pattern.pattern).replace("<str:id>", ids.get(pattern.name or "", endpoint.public_id))
        found[pattern.name or ""] = ROOT + path.replace("<slug:verb>", "test")
    return found


def all_states() -> tuple[Endpoint, Endpoint, Endpoint]:
    """A webhook that fails, one that is paused and one that is off; each lacks an event."""
    failing, paused, off = (rows.endpoint(tenant_id="acme", description="yours") for _ in range(3))
    for endpoint in (failing, paused, off):
        lost = rows.delivery(endpoint)
        rows.attempt(endpoint, lost, error="status_5xx", http_status=500, status="failed")
        Delivery.objects.filter(pk=lost.pk).update(
            state="exhausted", last_error="status_5xx", finished_at=timezone.now()
        )
    now, states = timezone.now(), EndpointState.objects
    states.filter(pk=failing.pk).update(
        consecutive_failures=3, first_failure_at=now, last_failure_at=now, last_error="status_5xx"
    )
    states.filter(pk=paused.pk).update(paused_at=now)
    states.filter(pk=off.pk).update(enabled=False, disabled_reason="gone", disabled_at=now)
    return failing, paused, off


@pytest.mark.pg
def test_pages_ask_little_and_weigh_little(jo: Client, settings: Any) -> None:
    """At most fifteen queries, those of session and limits included, and 60 kB as servers compress it."""
    settings.WEBHOOKS = {**settings.WEBHOOKS, "MAX_ENDPOINTS": 100}
    for number in range(60):
        rows.endpoint(tenant_id="acme", description=f"Number {number}")
    static = sum(len(gzip.compress(path.read_bytes())) for path in (ROOT_OF_APP / "static").rglob("*.*"))
    transaction_control = ("SAVEPOINT", "RELEASE", "SET ", "SELECT current_setting", "SELECT set_config")
    heaviest: dict[str, tuple[int, int]] = {}
    for endpoint in all_states():
        for name, path in paths(endpoint).items():
            with CaptureQueriesContext(connection) as queries:
                page = jo.get(path)
            asked = [each for each in queries if not each["sql"].startswith(transaction_control)]
            weight = static + len(gzip.compress(page.content))
            heaviest[name] = max(heaviest.get(name, (0, 0)), (len(asked), weight))
    assert {name: each for name, each in heaviest.items() if each[0] > 15 or each[1] > 60_000} == {}


OPEN = {"webhooks", "add", "deliveries", "events", "security", "addresses"}


def test_others_do_not_exist(visitor: Enter) -> None:
    mine, other = rows.endpoint(tenant_id="acme"), visitor("eve@other")
    owner = visitor("jo@acme")
    for name, path in paths(mine).items():
        asked = owner.get(path).status_code
        assert asked == (405 if name in ("act", "resend", "example") else 200), name
        for ask in (other.get, other.post):
            status = ask(path).status_code
            if name not in OPEN:
                assert status == (405 if ask == other.get and name in ("resend", "example") else 404), name
    assert mine.public_id not in other.get(f"{ROOT}deliveries/").content.decode()
    assert other.get(f"{ROOT}deliveries/?webhook={mine.public_id}").status_code == 404


def test_who_may_only_look_changes_nothing(visitor: Enter) -> None:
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


def test_strangers_log_in_and_forms_need_their_token(visitor: Enter) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    assert Client().get(ROOT)["Location"].startswith("/accounts/login/?next=/portal/")
    careful = Client(enforce_csrf_checks=True)
    careful.cookies = visitor("jo@acme").cookies
    assert careful.post(f"{ROOT}{endpoint.public_id}/pause/").status_code == 403


def test_hostile_texts_stay_texts(jo: Client) -> None:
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
        page = jo.get(ROOT + path)
        assert evil not in page.content.decode(), path
        assert "frame-ancestors 'self'" in page["Content-Security-Policy"]


def test_a_partner_reads_no_events_from_before_its_time(visitor: Enter) -> None:
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="p"))
    endpoint, pat = rows.endpoint(tenant_id="acme"), visitor("pat@partner:p")
    for partner, is_shown in ((None, False), ("p", True)):
        event = rows.event("acme", partner_id=partner, subject="S3CRET", body=b'{"data":{"name":"S3CRET"}}')
        found = rows.delivery(endpoint, event)
        pages = [pat.get(f"{ROOT}{path}") for path in ("deliveries/", f"deliveries/{found.public_id}/")]
        assert [("S3CRET" in page.content.decode()) for page in pages] == [is_shown] * 2
        assert all(page.status_code == 200 for page in pages)


def test_what_was_emitted_is_shown(jo: Client) -> None:
    """Its body is in the outbox."""
    pause(rows.OPERATOR, rows.endpoint(tenant_id="acme"))
    with transaction.atomic():
        emit("order.paid", {"total": "129.90"}, tenant="acme")
    inline.run()
    page = jo.get(f"{ROOT}deliveries/{Delivery.objects.get().public_id}/")
    assert "129.90" in text_of(page)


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
def test_odd_addresses_are_harmless(jo: Client, query: str) -> None:
    endpoint = rows.endpoint(tenant_id="acme")
    for path in ("", "deliveries/", f"{endpoint.public_id}/"):
        page = jo.get(f"{ROOT}{path}?{query}")
        assert page.status_code == 200
        assert "No webhook yet" not in text_of(page)


def test_a_stale_page_undoes_nothing(jo: Client) -> None:
    endpoint = rows.endpoint(tenant_id="acme", events=["order.paid"])
    place = f"{ROOT}{endpoint.public_id}/settings/"
    stale = form(jo, place, description="Mine")
    update_endpoint(rows.OPERATOR, endpoint, {"events": ["order.sent"]})
    assert "Something else has changed it meanwhile" in text_of(jo.post(place, stale))
    assert Endpoint.objects.get().events == ["order.sent"]
    jo.post(place, form(jo, place, description="Mine"))
    assert Endpoint.objects.get().description == "Mine"


def test_a_double_click_acts_once(jo: Client) -> None:
    sent = form(jo, f"{ROOT}add/", url="https://new.hooks.test/in", events_typed="order.paid")
    assert "whsec_" in text_of(jo.post(f"{ROOT}add/", sent))
    assert "sent already" in text_of(jo.post(f"{ROOT}add/", sent)).lower()
    place = f"{ROOT}{Endpoint.objects.get().public_id}/secret/"
    sent = form(jo, place, overlap="0")
    assert ["whsec_" in text_of(jo.post(place, sent)) for _ in range(2)] == [True, False]


def test_a_form_that_is_refused_may_be_sent_again(jo: Client) -> None:
    sent = form(jo, f"{ROOT}add/", url="http://localhost/", events_typed="order.paid")
    jo.post(f"{ROOT}add/", sent)
    assert "whsec_" in text_of(jo.post(f"{ROOT}add/", {**sent, "url": "https://new.hooks.test/in"}))


def test_requests_count_as_those_of_the_api(jo: Client, settings: Any) -> None:
    cache.clear()
    endpoint = rows.endpoint(tenant_id="acme")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "API_RATE_LIMITS": {"operation": 2}}
    asked = [jo.post(f"{ROOT}{endpoint.public_id}/pause/").status_code for _ in range(4)]
    assert asked == [302, 302, 429, 429]
    cache.clear()


@pytest.mark.parametrize("since", ["", "yesterday", "0001-01-01T00:00:00", "9999-12-31T23:59:59"])
def test_no_time_is_an_error_of_the_server(jo: Client, since: str) -> None:
    place = f"{ROOT}{rows.endpoint(tenant_id='acme').public_id}/recover/"
    assert jo.post(place, {"since": since}).status_code == 200


def test_who_has_no_webhooks_is_told(visitor: Enter) -> None:
    """Another login would change nothing."""
    assert visitor("staff").get(ROOT).status_code == 403
    assert Client().get(f"{ROOT}addresses.json").json() == {"addresses": []}


def test_what_was_typed_is_there_after_the_login(visitor: Enter) -> None:
    """The session has ended while the form was open."""
    client = Client(enforce_csrf_checks=True)
    client.force_login(User.objects.create(username="jo@acme"))
    fields = form(
        client, f"{ROOT}add/", url="https://x.hooks.test/new", description="Mine", events="order.paid"
    )
    client.cookies.pop("sessionid")
    answer = client.post(f"{ROOT}add/", fields)
    assert answer["Location"] == f"/accounts/login/?next={ROOT}add/"
    client.force_login(User.objects.get())
    page = client.get(f"{ROOT}add/").content.decode()
    assert 'value="https://x.hooks.test/new"' in page
    assert 'value="Mine"' in page
    assert "https://x.hooks.test/new" not in client.get(f"{ROOT}add/").content.decode(), "once"


def test_customers_are_told_when_the_fault_is_ours(jo: Client) -> None:
    assert "The fault is ours" not in text_of(jo.get(ROOT))
    PipelineLock.objects.update(value=0)
    assert "Events are late at the moment. The fault is ours" in text_of(jo.get(ROOT))


def test_missed_events_say_why(jo: Client) -> None:
    endpoint, now = rows.endpoint(tenant_id="acme", events=["order.*"]), timezone.now()
    lost = rows.delivery(endpoint, rows.event("acme", occurred_at=now), occurred_at=now)
    Delivery.objects.filter(pk=lost.pk).update(state="exhausted", last_error="timeout", finished_at=now)
    never = rows.event("acme", occurred_at=now, fanned_out_at=now)
    page = text_of(jo.get(f"{ROOT}{endpoint.public_id}/missed/"))
    assert "Your server does not answer in time" in page
    assert never.public_id in page
    assert "Never sent: the webhook was off, or not there yet." in page


def test_every_refusal_has_words_for_customers() -> None:
    """Whatever an action may refuse, but what no page asks for."""
    sources = [path.read_text() for path in (ROOT_OF_APP / "actions").rglob("*.py")]
    codes = {code for source in sources for code in re.findall(r'code="(\w+)"', source)}
    elsewhere = {"invalid_receipt", "receipt_late", "receipt_mismatch", "delivery_ended", "invalid_event"}
    assert {code for code in codes if not code.endswith("_not_found")} - elsewhere <= set(WORDS)


def test_a_queue_with_a_login(jo: Client, settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True, "DESTINATIONS": ["memory"]}
    sent = form(jo, f"{ROOT}add/", url="memory://localhost/orders", events_typed="order.paid")
    jo.post(f"{ROOT}add/", {**sent, "username": "shop", "password": "hunter2"})
    endpoint = Endpoint.objects.get()
    assert endpoint.kind == "memory"
    page = jo.get(f"{ROOT}{endpoint.public_id}/settings/").content.decode()
    assert 'value="shop"' in page
    assert "hunter2" not in page
    before = endpoint.authentication
    sent = form(jo, f"{ROOT}{endpoint.public_id}/settings/", description="Orders", username="shop")
    jo.post(f"{ROOT}{endpoint.public_id}/settings/", sent)
    endpoint.refresh_from_db()
    assert (endpoint.description, endpoint.authentication) == ("Orders", before)
    Client().post(f"{ROOT}add/", {**sent, "password": "hunter2"})
    assert "hunter2" not in str([session.get_decoded() for session in Session.objects.all()])
