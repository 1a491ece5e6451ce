"""Steps that use the features of 0.1.0."""

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

from django.db import transaction
from django.utils import timezone
from standardwebhooks import Webhook

import webhooks_app
from tests.compat.client import Api, create_key

from .project import LATE_RETRY, outcome

PRESETS = ("standard", "strict", "exponential", "quick")


def _an_hour_ago():
    return (timezone.now() - timedelta(hours=1)).isoformat()


def default_request(project):
    headers = [{"name": "X-Team", "value": "blue"}, {"name": "X-Pin", "value": "1234", "secret": True}]
    endpoint = project.create("acme", headers=headers)
    data = {
        "text": 'Zoë "\\\u2028',
        "numbers": [1, 1.5, 2**70, Decimal("1.10")],
        "others": [None, True, UUID(int=1), date(2020, 1, 2), datetime(2020, 1, 2, 3, tzinfo=UTC)],
    }
    project.emit("acme", data, owner=("order", "7"), identity="ann", subject="INV-7")
    secrets = [
        endpoint["secret"],
        project.api("POST", f"webhooks/{endpoint['id']}/rotate-secret", {})["secret"],
    ]
    project.emit("acme", event_id="order-1001")
    verified = [
        [outcome(Webhook(secret).verify, body, headers) for secret in secrets]
        for headers, body in project.receiver.requests_by_name["acme"]
    ]
    return {"requests": project.requests("acme"), "verified": verified}


def preset_protocols(project):
    observed = {}
    for policy in PRESETS:
        endpoint = project.create(policy, policy=policy)
        project.emit(policy, owner=("order", "7"))
        [request] = project.requests(policy)
        has_secret = bool(endpoint.get("secret"))
        observed[policy] = {"request": request, "has_secret": has_secret, "ordering": endpoint["ordering"]}
    return observed


def routing(project):
    endpoints = {
        "exact": {"events": ["order.paid"]},
        "prefix": {"events": ["order.*"]},
        "everything": {"events": ["*"]},
        "identity": {"identity_ids": ["ann"]},
        "other-tenant": {"tenant_id": "other"},
        "platform": {"tenant_id": None},
    }
    for name, fields in endpoints.items():
        project.create(name, **{"tenant_id": "acme", **fields})
    events = [
        {},
        {"event_type": "order.line.added"},
        {"event_type": "orders.paid"},
        {"identity": "ann"},
        {"identity": "bob"},
        {"environment": "test"},
        {"tenant": "other"},
        {"tenant": None},
    ]
    for number, options in enumerate(events):
        project.emit(**{"tenant": "acme", "data": {"n": number}, **options})
    return {name: project.numbers(name) for name in endpoints}


def emitting(project):
    project.create("acme")
    calls = [{"owner": ("order", "7")}] * 2 + [{"owner": ("order", "8")}, {}] + [{"event_id": "once"}] * 2
    refs = [project.emit("acme", {"n": number}, **options) for number, options in enumerate(calls)]
    with transaction.atomic():
        event = {"type": "order.paid", "data": {"n": 6}, "tenant": "acme", "owner": ("order", "7")}
        refs += webhooks_app.emit_many([event, event])
    with transaction.atomic():
        project.emit("acme", {"n": "rolled back"})
        transaction.set_rollback(True)
    invalid = {
        "type": {"event_type": "order paid"},
        "reserved type": {"event_type": "webhook.test"},
        "NaN": {"data": {"n": float("nan")}},
        "bytes": {"data": {"n": b""}},
        "size": {"data": {"n": "x" * 300_000}},
        "expired": {"expires_at": datetime(2020, 1, 1, tzinfo=UTC)},
        "database": {"using": "other"},
    }
    return {
        "refs": [[ref.id, ref.sequence, ref.created] for ref in refs],
        "received": sorted(project.numbers("acme").split()),
        "errors": {name: outcome(project.emit, "acme", **options) for name, options in invalid.items()},
        "outside a transaction": outcome(webhooks_app.emit, "order.paid", {}),
    }


def event_id_of_two_tenants(project):
    return {tenant: project.emit(tenant, event_id="order-1").created for tenant in ("first", "second")}


def receiver_responses(project):
    observed = {}
    for policy in PRESETS:
        for project.receiver.status in (200, 302, 404, 410, 429, 500):
            name = f"{policy}-{project.receiver.status}"
            path = f"webhooks/{project.create(name, policy=policy, **LATE_RETRY)['id']}"
            project.emit(name)
            [delivery] = project.api("GET", f"{path}/deliveries")["data"]
            is_enabled = project.api("GET", path)["enabled"]
            observed[name] = f"{delivery['state']} {delivery['last_error']} enabled={is_enabled}"
    return observed


def _arrivals_after_a_failure(project, events):
    observed = {}
    for ordering in ("none", "fifo", "subject"):
        project.create(ordering, ordering=ordering, **LATE_RETRY)
        for number, options in enumerate(events):
            project.receiver.status = 204 if number else 500
            project.emit(ordering, {"n": number}, **options)
        observed[ordering] = [f"{body['data']['n']}: {body['sequence']}" for body in project.bodies(ordering)]
    return observed


def ordering_by_owner(project):
    owners = [("order", "7"), ("order", "7"), ("order", "8"), None]
    return _arrivals_after_a_failure(project, [{"owner": owner} for owner in owners])


def ordering_without_an_owner(project):
    subjects = ["billing", "billing", "shipping", "billing"]
    return _arrivals_after_a_failure(project, [{"subject": subject} for subject in subjects])


def proxy_model_as_owner(project):
    from django.contrib.auth.models import Group

    class Team(Group):
        class Meta:
            app_label = "compat"
            proxy = True

    project.emit("acme", owner=Team.objects.create(name="blue"))
    found = project.api("GET", "events?owner_kind=team&owner_id=1")["data"]
    return {"found": len(found), "stored": project.api("GET", "events")["data"][0]["owner"]}


def rest_api(project):
    call = project.call
    event = {"type": "order.paid", "data": {"n": 1}, "tenant_id": "acme"}
    fields = {"url": project.url("acme"), "events": ["order.*"], "tenant_id": "acme", **LATE_RETRY}
    observed = {"create": call("POST", "webhooks", fields), "post event": call("POST", "events", event)}
    path = f"webhooks/{observed['create']['body']['id']}"
    event_id = observed["post event"]["body"]["id"]
    project.receiver.status = 500
    project.emit("acme", {"n": 2})
    project.receiver.status = 204
    delivery = f"deliveries/{project.api('GET', 'deliveries?state=pending')['data'][0]['id']}"
    requests = {
        "list": ("GET", "webhooks"),
        "event": ("GET", f"events/{event_id}"),
        "events": ("GET", "events?limit=1"),
        "deliveries": ("GET", f"{path}/deliveries"),
        "attempts": ("GET", f"{path}/attempts"),
        "health": ("GET", f"{path}/health"),
        "resend": ("POST", f"{delivery}/resend", {}),
        "replay": ("POST", f"{path}/replay", {"event_ids": [event_id]}),
        "test": ("POST", f"{path}/test", {}),
        "update": ("PATCH", path, {"events": ["order.paid"], "max_in_flight": 5}),
        "pause": ("POST", f"{path}/pause", {}),
        "batch": ("POST", "events/batch", {"events": [event]}),
        "resume": ("POST", f"{path}/resume", {}),
        "missed": ("GET", f"{path}/missed"),
        "delete": ("DELETE", path),
    }
    observed |= {name: call(*request) for name, request in requests.items()}
    observed["received"] = [f"{body['type']} {body['id']}" for body in project.bodies("acme")]
    observed["audit"] = [entry["action"] for entry in project.api("GET", "audit")["data"]]
    return observed


def rest_api_errors(project):
    call = project.call
    path = f"webhooks/{project.create('acme')['id']}"
    event = {"type": "order.paid", "data": {}, "tenant_id": "acme"}
    once = {"headers": {"Idempotency-Key": "once"}}
    return {
        "wrong key": call("GET", "webhooks", api=Api("wrong")),
        "other tenant": call("GET", path, api=Api(create_key("tenant:other"))),
        "no events": call("POST", "webhooks", {"url": project.url("acme")}),
        "scheme": call("PATCH", path, {"url": "ftp://hooks.customer.com/"}),
        "policy": call("PATCH", path, {"policy": "unknown"}),
        "event type": call("POST", "events", {**event, "type": "order paid"}),
        "first use of a key": call("POST", "events", event, **once),
        "same request": call("POST", "events", event, **once),
        "other request": call("POST", "events", {**event, "data": {"n": 1}}, **once),
        "wildcard filter": {"status": call("GET", "events?type=order.*")["status"]},
    }


def commands(project):
    event = project.emit("acme", {"n": 1})
    endpoint_id = project.create("acme")["id"]
    project.emit("acme", {"n": 2}, subject="erased")
    lines = {
        "recover": ["webhooks_recover", endpoint_id, "--since", _an_hour_ago()],
        "recover unknown": ["webhooks_recover", "whk_unknown", "--earliest"],
        "replay": ["webhooks_replay", endpoint_id, "--event", event.id],
        "replay nothing": ["webhooks_replay", endpoint_id],
        "erase": ["webhooks_erase", "--subject", "erased", "--yes"],
        "erase everything": ["webhooks_erase", "--yes"],
        "prune": ["webhooks_prune"],
        "reseal": ["webhooks_reseal"],
        "list keys": ["webhooks_apikey", "list"],
        "invalid scope": ["webhooks_apikey", "create", "--scope", "everyone"],
        "revoke unknown": ["webhooks_apikey", "revoke", "key_unknown"],
    }
    return {name: project.manage(*line) for name, line in lines.items()} | {
        "received": project.numbers("acme")
    }


def denied_hosts(project):
    def check(entry):
        project.configure(DENY_HOSTS=[entry])
        return project.manage("check")

    return {
        "valid": [check(entry) for entry in ("a.com", ".a.com")],
        "ineffective": [check(entry) for entry in ("10.0.0.0/8", "api-*.a.com", "https://a.com/app")],
    }


def eager_celery(project):
    from django.test import override_settings

    project.create("acme")
    override_settings(CELERY_TASK_ALWAYS_EAGER=True).enable()
    project.configure(QUEUE="celery")
    project.emit("acme")
    return {"requests": len(project.requests("acme"))}
