"""The workloads. A name in braces is a row or a time from `installation.py`."""

import re
from datetime import timedelta

from django.conf import settings
from django.db import connection
from django.db.models import F
from django.test import override_settings
from django.urls import resolve
from django.utils import timezone

from tests.history.measuring import Workload
from tests.history.operations import name_request
from tests.support import commands
from tests.support.actions.builders import OPERATOR
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.jobs.retry_now import make_retries_due
from webhooks_app.models import Delivery, Endpoint, EndpointState, Event, InboundEvent, Tenant

API = "/webhooks/v1"
ADMIN = "/admin/webhooks_app"
# The last hour, a period with history on both sides, and the time before the unrelated history.
PERIODS = ("since={hour_ago}", "since={start}&until={end}", "until={first_day}")
LAST_HOUR = {"since": "{hour_ago}"}
PAST_PERIOD = {"since": "{start}", "until": "{end}"}
CONFIRMED = {"confirmed": "1"}
# Reasons to grow. If a user can act on one, state it under "A long history" in
# `docs/reference/query-limits.md`.
ALL_ENDPOINTS = {"tenants": "It counts or checks the states of all endpoints."}
EACH_TENANT = {"tenants": "It finds each tenant's old events with that tenant's part of the index."}
SMALL_TABLE = {"events": "While a table is small, the planner sorts all of a tenant's rows for a first page."}
FAILED_DELIVERIES = {"events": "It reads the failed deliveries in its scope, whose times have no index."}
FAILED_INBOUND = {
    "events": "It reads all inbound events, whose state has an index only while they are pending."
}


def request(caller, method, path, data=None, *, follows=False, note="", **options):
    """Return a workload of one request. With `follows`, it continues to the last page."""

    def run(session):
        next_path = session.request(caller, method, session.fill_in(path), session.fill_in(data))
        while follows and next_path:
            next_path = session.request(caller, method, next_path)

    match = resolve(re.sub(r"{\w+}", "1", path.partition("?")[0]))
    name = " ".join(str(part) for part in (caller, method, path, data, note) if part)
    return Workload(name, name_request(method, match.view_name, match.kwargs.get("verb")), run, **options)


def get(caller, path, **options):
    return request(caller, "GET", path, **options)


def post(caller, path, data=None, **options):
    return request(caller, "POST", path, data or {}, **options)


def get_periods(caller, path, query="", **options):
    return [get(caller, f"{path}?{period}{query}", follows=True, **options) for period in PERIODS]


def command(line, *, codes=(0,), **options):
    def run(session):
        result = commands.run(*session.fill_in(line).split())
        assert result.code in codes, result

    return Workload(line, f"command {line.split()[0]}", run, **options)


def disable_endpoint(session):
    states = EndpointState.objects.filter(pk=session.values["acme_pk"])
    states.update(enabled=False, disabled_reason="failing", disabled_at=timezone.now() - timedelta(hours=1))


def receive_events(session):
    """Store a few failing events from a provider, below as many processed ones as there are other events."""
    failing = {"attempts": 9, "error": "KeyError", "next_at": timezone.now() + timedelta(hours=12)}
    rows = (
        [failing] * 10
        + [failing | {"state": "failed"}] * 10
        + [{"state": "processed"}] * Event.objects.count()
    )
    with connection.cursor() as cursor:  # The planner would read the dead rows of an earlier workload.
        cursor.execute(f"TRUNCATE {InboundEvent._meta.db_table}")
    InboundEvent.objects.bulk_create(
        InboundEvent(provider="stripe", event_id=f"evt_{number}", type="invoice.paid", body=b"{}", **values)
        for number, values in enumerate(rows)
    )
    with connection.cursor() as cursor:
        cursor.execute(f"ANALYZE {InboundEvent._meta.db_table}")


def schedule_retries(session):
    """Give an endpoint more retries than a request makes due by itself."""
    values = session.values
    recent = Delivery.objects.filter(endpoint=values["acme_pk"], created_at__gte=values["hour_ago"])
    recent.update(state="pending", due_at=F("created_at") + timedelta(days=1), priority=1, finished_at=None)


def hasten_retries(session):
    make_retries_due(OPERATOR, Endpoint.objects.get(pk=session.values["acme_pk"]))


def unsubscribe(session):
    endpoint = Endpoint.objects.get(pk=session.values["acme_pk"])
    update_endpoint(OPERATOR, endpoint, {"events": []})


def queue_delivery(session):
    Delivery.objects.filter(pk=session.values["delivery_pk"]).update(
        state="pending", due_at=timezone.now(), finished_at=None
    )


def prune_after_a_week(session):
    with override_settings(WEBHOOKS={**settings.WEBHOOKS, "RETENTION_DAYS": 7}):
        assert commands.run("webhooks_prune").code == 0


_API_LISTS = [
    *(
        workload
        for caller in ("platform", "acme")
        for path in ("events", "deliveries")
        for workload in (get(caller, f"{API}/{path}"), *get_periods(caller, f"{API}/{path}", "&limit=100"))
    ),
    *(get(caller, API + "/audit") for caller in ("platform", "acme")),
    *get_periods("platform", API + "/audit", "&limit=100"),
    get("acme", API + "/audit?since={hour_ago}&limit=100", follows=True, grows=SMALL_TABLE),
    get("acme", API + "/audit?since={start}&until={end}&limit=100", follows=True),
    *(get("small", f"{API}/{path}?limit=10", follows=True) for path in ("events", "deliveries", "audit")),
    get("platform", API + "/deliveries?since={hour_ago}&status=dead", follows=True),
    get("platform", API + "/deliveries?event_id={event}", follows=True),
    get("acme", API + "/events?subject=order-1", follows=True),
    *(
        workload
        for caller in ("platform", "acme")
        for path in ("deliveries", "attempts", "missed")
        for workload in get_periods(caller, f"{API}/webhooks/{{{caller}}}/{path}", "&limit=100")
    ),
    *(
        workload
        for caller in ("platform", "acme")
        for path in ("deliveries", "attempts", f"webhooks/{{{caller}}}/attempts")
        for workload in get_periods(caller, f"{API}/{path}/export")
    ),
    *(
        get(caller, f"{API}/{path}?limit=10")
        for caller in ("platform", "acme")
        for path in ("webhooks", "webhooks/health", "jobs")
    ),
    *(get(caller, API + "/stats?since={hour_ago}") for caller in ("platform", "acme")),
    get("platform", API + "/metrics", grows=ALL_ENDPOINTS),
]
_API_ROWS = [
    *(get("acme", f"{API}/events/{{event}}{path}") for path in ("", "/evidence", "/outcomes")),
    *(get("acme", f"{API}/webhooks/{{acme}}{path}") for path in ("", "/health", "/status", "/secrets")),
    get("platform", API + "/webhooks/{platform}/health"),
    get("acme", API + "/deliveries/{delivery}"),
    get("acme", API + "/attempts/{attempt}"),
    get("acme", API + "/jobs/{job}"),
    *(
        get(caller, f"{API}/event-types/{name}/samples")
        for caller in ("platform", "acme")
        for name in ("order.paid", "never.emitted")
    ),
]
_API_CHANGES = [
    post("acme", API + "/events", {"type": "order.paid", "data": {}}),
    post("acme", API + "/events/batch", {"events": [{"type": "order.paid", "data": {}}]}),
    post("acme", API + "/webhooks", {"url": "https://new.hooks.test/", "events": ["*"]}),
    post(
        "acme",
        API + "/webhooks/update-or-create",
        {"url": "https://new.hooks.test/", "events": ["*"], "external_id": "crm"},
    ),
    post("acme", API + "/erasures", {"identity_id": "order-1"}),
    post("acme", API + "/erasures", {"identity_id": "order-1", "confirm": True}, job="erase"),
    post("acme", API + "/webhooks/match", {"type": "order.paid"}),
    request("acme", "PATCH", API + "/webhooks/{acme}", {"enabled": True}, prepare=disable_endpoint),
    request("acme", "DELETE", API + "/webhooks/{acme}", {}),
    *(post("acme", f"{API}/webhooks/{{acme}}/{verb}") for verb in ("pause", "resume", "dismiss")),
    post("acme", API + "/webhooks/{acme}/rotate-secret"),
    post("acme", API + "/webhooks/{acme}/preview-filter", {"filter": {"data.total": 1}}),
    post("acme", API + "/deliveries/{delivery}/cancel", prepare=queue_delivery),
    post("acme", API + "/webhooks/{acme}/recover", {"since": "{month_ago}"}, note="without its job"),
    *(
        workload
        for caller in ("platform", "acme")
        for period in (LAST_HOUR, PAST_PERIOD)
        for workload in (
            post(caller, f"{API}/webhooks/{{{caller}}}/recover", period, job="recover"),
            post(caller, f"{API}/webhooks/{{{caller}}}/replay", period),
            post(
                caller,
                API + "/deliveries/bulk-retry",
                {"status": "dead", **period},
                job="bulk_retry",
                grows=FAILED_DELIVERIES,
            ),
        )
    ),
]
_PORTAL = [
    *(
        get("jo@acme", f"/portal/{path}")
        for path in ("", "add/", "events/", "security/", "deliveries/", "deliveries/{delivery}/")
    ),
    *(
        get("jo@acme", f"/portal/{{acme}}/{path}")
        for path in ("", "settings/", "versions/", "secret/", "recover/", "replay/", "missed/")
    ),
    *(get("jo@small", f"/portal/{path}", follows=True) for path in ("deliveries/", "{small}/missed/")),
    get("jo@acme", "/portal/tests/{test_attempt}/"),
    get("jo@acme", "/portal/recoveries/{job}/"),
    get("jo@acme", "/portal/deliveries/?q=order-1"),
    *get_periods("jo@acme", "/portal/deliveries/"),
    *get_periods("jo@acme", "/portal/export/deliveries.csv"),
    *get_periods("jo@acme", "/portal/export/attempts.csv"),
    post("jo@acme", "/portal/{acme}/recover/", {"since": "{month_ago}"}),
    post("jo@acme", "/portal/{acme}/recover/", LAST_HOUR | CONFIRMED, job="recover"),
    post("jo@acme", "/portal/{acme}/replay/", PAST_PERIOD),
    *(post("jo@acme", f"/portal/{{acme}}/{verb}/") for verb in ("pause", "resume", "turn-off", "dismiss")),
    post("jo@acme", "/portal/{acme}/turn-on/", prepare=disable_endpoint),
    post("jo@acme", "/portal/{acme}/delete/"),
]
_WITHDRAWAL = {"types": "order.paid", **PAST_PERIOD}
_ADMIN = [
    get("staff", f"{ADMIN}/", grows=ALL_ENDPOINTS),
    get("staff", f"{ADMIN}/endpoint/", grows=ALL_ENDPOINTS),
    *(
        get("staff", f"{ADMIN}/{model}/")
        for model in ("attempt", "auditentry", "delivery", "event", "job", "outboxentry", "tenant")
    ),
    *(
        get("staff", f"{ADMIN}/{model}/{{{row}_pk}}/change/")
        for model, row in (
            ("attempt", "attempt"),
            ("auditentry", "audit"),
            ("delivery", "delivery"),
            ("endpoint", "acme"),
            ("endpoint", "platform"),
            ("event", "event"),
            ("job", "job"),
        )
    ),
    get("staff", ADMIN + "/tenant/acme/change/"),
    get("staff", f"{ADMIN}/inboundevent/?state=failing&q=invoice.paid", prepare=receive_events),
    get("staff", ADMIN + "/event/?q={event}"),
    get("staff", ADMIN + "/delivery/?q={event}"),
    get("staff", ADMIN + "/delivery/?tenant=small"),
    *get_periods("staff", ADMIN + "/delivery/"),
    *get_periods("staff", ADMIN + "/delivery/export/deliveries.csv"),
    *get_periods("staff", ADMIN + "/delivery/export/attempts.csv"),
    get("staff", ADMIN + "/attempt/export/attempts.csv?q={event}"),
    get("staff", ADMIN + "/delivery/retry/?since={hour_ago}"),
    *(get("staff", f"{ADMIN}/endpoint/customer/?tenant={tenant}") for tenant in ("acme", "small")),
    get(
        "staff",
        ADMIN + "/endpoint/search/?q=order-1",
        grows={"tenants": "It compares the text with each tenant's ID."},
    ),
    get("staff", ADMIN + "/endpoint/event-types/"),
    get("staff", ADMIN + "/endpoint/{acme_pk}/delete/"),
    get("staff", ADMIN + "/event/{event_pk}/send/{acme_pk}/"),
    *(
        get("staff", f"{ADMIN}/endpoint/{{{endpoint}_pk}}/{path}/")
        for endpoint in ("acme", "platform")
        for path in ("missed", "do/recover", "do/replay")
    ),
    *(
        post("staff", f"{ADMIN}/endpoint/{{acme_pk}}/do/{verb}/", CONFIRMED)
        for verb in ("disable", "pause", "resume", "dismiss", "cancel-open")
    ),
    post("staff", ADMIN + "/endpoint/{acme_pk}/do/rotate-secret/", CONFIRMED | {"overlap_hours": 1}),
    post("staff", ADMIN + "/endpoint/{acme_pk}/do/enable/", CONFIRMED, prepare=disable_endpoint),
    post("staff", ADMIN + "/job/withdraw/", _WITHDRAWAL),
    post("staff", ADMIN + "/job/withdraw/", _WITHDRAWAL | CONFIRMED, job="withdraw"),
    post("staff", ADMIN + "/job/recover_all/", LAST_HOUR, grows=ALL_ENDPOINTS),
    post("staff", ADMIN + "/job/recover_all/", LAST_HOUR | CONFIRMED, job="recover_all", grows=ALL_ENDPOINTS),
    post("staff", ADMIN + "/tenant/remove/", {"tenant": "small", "repeated": "small"}),
    post(
        "staff", ADMIN + "/tenant/remove/", {"tenant": "small", "repeated": "small"} | CONFIRMED, job="erase"
    ),
    post("staff", ADMIN + "/event/erase/", {"owners": "order/order-1"}),
    post("staff", ADMIN + "/event/erase/", {"owners": "order/order-1"} | CONFIRMED, job="erase"),
]
_COMMANDS = [
    command("webhooks_doctor", codes=(0, 1), grows=ALL_ENDPOINTS),
    command("webhooks_erase --tenant small --yes", job="erase"),
    command("webhooks_erase --tenant small --subject order-1 --yes", job="erase"),
    command("webhooks_erase --tenant small --identity order-1 --yes", job="erase"),
    *(
        command(f"webhooks_erase {tenant}{selection} --yes", job="erase")
        for tenant in ("--all-tenants ", "--tenant acme ")
        for selection in (
            "--subject order-1",
            "--identity order-1",
            "--owner order/order-1",
            "--event {event}",
        )
    ),
    command("webhooks_erase --channel eu", grows={"events": "Channels have no index."}),
    command("webhooks_remove_tenant small --yes", job="erase"),
    command("webhooks_recover {acme} --since {hour_ago}", job="recover"),
    command("webhooks_recover {small} --since {month_ago}", job="recover"),
    command("webhooks_recover --all --since {hour_ago} --yes", job="recover_all", grows=ALL_ENDPOINTS),
    command(
        "webhooks_recover --all --since {hour_ago} --enable --yes",
        job="recover_all",
        prepare=disable_endpoint,
        grows=ALL_ENDPOINTS,
    ),
    command("webhooks_replay {acme} --since {start} --until {end}"),
    command("webhooks_replay {platform} --event {event}"),
    command("webhooks_retry_inbound --provider stripe --state waiting --yes", prepare=receive_events),
    command("webhooks_retry_inbound --yes", prepare=receive_events, grows=FAILED_INBOUND),
    *(
        command(f"webhooks_withdraw --type order.paid {options} --yes", job="withdraw")
        for options in (
            "--since {hour_ago}",
            "--since {start} --until {end}",
            "--since {start} --until {end} --tenant acme",
        )
    ),
    command("webhooks_prune", grows=EACH_TENANT, has_steps=True),
    Workload(
        "webhooks_prune with long retention periods",
        "command webhooks_prune",
        prune_after_a_week,
        prepare=lambda session: Tenant.objects.update(retention_days=365),
        grows=EACH_TENANT | {"events": "Each run reads the old deliveries that a longer period keeps."},
        has_steps=True,
    ),
]
_JOBS = [
    Workload("make retries due", "job hasten", hasten_retries, prepare=schedule_retries, job="hasten"),
    Workload("unsubscribe", "job unsubscribe", unsubscribe, prepare=schedule_retries, job="unsubscribe"),
]
WORKLOADS = [*_API_LISTS, *_API_ROWS, *_API_CHANGES, *_PORTAL, *_ADMIN, *_COMMANDS, *_JOBS]
