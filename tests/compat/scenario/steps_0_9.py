"""Steps that use the features that 0.9.0 added."""

from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import webhooks_app

from .project import outcome

CONTACT = {"n": 1, "email": "ann@example.com"}


def _rename_amount(event_type, data, source, target):
    return {"total": data["amount"]} if target.schema < 2 <= source.schema else data


def _deploy_without_types():
    """Return a context in which the project has not registered any event type yet."""
    return patch.dict("webhooks_app.event_types._types", clear=True)


def _build_schema(field):
    return {"type": "object", "properties": {"n": {"type": "integer"}, field: {"type": "string"}}}


def _list_data(project, name):
    return [body["data"] for body in project.bodies(name)]


def retiring_a_type(project):
    project.create("acme")
    webhooks_app.event_type("order.paid", personal=["email"], retired=True)
    webhooks_app.event_type("order.settled")
    project.emit("acme", CONTACT)
    names = [row["name"] for row in project.api("GET", "event-types")["data"]]
    return {
        "offered": [name for name in names if name.startswith("order.")],
        "received": _list_data(project, "acme"),
    }


def personal_field_of_a_previous_schema(project):
    project.create("acme")
    schemas = {
        "version": 2,
        "schema": _build_schema("contact"),
        "previous_schemas": {1: _build_schema("email")},
    }
    results = {
        "unknown field": outcome(webhooks_app.event_type, "order.refunded", personal=["phone"], **schemas),
        "previous field": outcome(
            webhooks_app.event_type, "order.paid", personal=["contact", "email"], **schemas
        ),
    }
    project.emit("acme", CONTACT | {"contact": "ann@example.com"})
    return results | {"received": _list_data(project, "acme")}


def personal_field_that_is_no_longer_marked(project):
    endpoint = project.create("acme")
    with _deploy_without_types():
        webhooks_app.event_type("order.paid", personal=["email"])
        event = project.emit("acme", CONTACT)
    replayed = project.call("POST", f"webhooks/{endpoint['id']}/replay", {"event_ids": [event.id]})
    project.emit("acme", CONTACT | {"n": 2})
    return {"replay": replayed["status"], "received": _list_data(project, "acme")}


def locking_personal_fields_and_permissions(project):
    def run_command(verb, **options):
        with _deploy_without_types():
            webhooks_app.event_type("order.paid", schema=_build_schema("email"), **options)
            return project.manage("webhooks_schemas", verb, str(Path(folder, "lock.json")))

    protections = {"personal": ["email"], "permission": "orders:read"}
    with TemporaryDirectory() as folder:
        return {
            "lock": run_command("lock", **protections),
            "unchanged": run_command("check", **protections),
            "retired": run_command("check", **protections, retired=True),
            "without the personal field": run_command("check", permission="orders:read"),
            "without the permission": run_command("check", personal=["email"]),
        }


def pinning_a_chosen_version(project):
    ids = {name: project.create(name, tenant_id="acme")["id"] for name in ("current", "old", "other")}
    webhooks_app.event_type("order.paid", version=2)
    pin = webhooks_app.endpoints.pin
    errors = {"without a converter": outcome(pin, ids["old"], "order.paid", 1)}
    project.configure(PAYLOAD_CONVERTER=f"{__name__}._rename_amount")
    errors["unknown version"] = outcome(pin, ids["old"], "order.paid", 3)
    pin(ids["current"], "order.paid", 2)
    pin(ids["old"], "order.paid", 1)
    preview = webhooks_app.endpoints.pin_subscribers("order.paid", 1, dry_run=True)
    project.emit("acme", {"amount": 1})
    status = project.manage("webhooks_pin", "--all", "--type", "order.paid", "--to", "1", "--yes")
    project.emit("acme", {"amount": 2})
    names = {public_id: name for name, public_id in ids.items()}
    return {
        "errors": errors,
        "preview": {
            group: [names[public_id] for public_id in members] for group, members in preview._asdict().items()
        },
        "status": status,
        "received": {name: _list_data(project, name) for name in ids},
    }


def rate_limit_of_a_tenant(project):
    from webhooks_app.models import Tenant

    Tenant.objects.create(id="acme", rate_per_second=0.001, rate_burst=2)
    for tenant in ("acme", "globex"):
        project.create(tenant)
        for number in range(3):
            project.emit(tenant, {"n": number})
    return {
        "received": {tenant: project.numbers(tenant) for tenant in ("acme", "globex")},
        "burst without a rate": outcome(Tenant(id="initech", rate_burst=2).clean),
    }


def waits_in_the_health_of_an_endpoint(project):
    path = f"webhooks/{project.create('acme')['id']}/health"
    before = project.api("GET", path)["waits"]
    project.emit("acme")
    health = project.api("GET", path)
    return {
        "before": before,
        "fields": dict.fromkeys(health["waits"], True),
        "deliveries": health["waits"]["deliveries"],
        "concurrency hold": health["concurrency_hold"],
    }
