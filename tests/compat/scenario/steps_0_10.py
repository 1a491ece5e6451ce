"""Steps that use the features that 0.10.0 added."""

import webhooks_app

from .project import outcome


def _mark_version(event_type, data, source, target):
    return data | {"version": target.schema}


def _register_second_versions(project):
    project.configure(PAYLOAD_CONVERTER=f"{__name__}._mark_version")
    for event_type in ("order.paid", "order.shipped"):
        webhooks_app.event_type(event_type, version=2)


def _emit_both_types(project):
    for event_type in ("order.paid", "order.shipped"):
        project.emit("acme", {"version": 2}, event_type)


def _list_versions(project):
    return [[body["type"], body["data"]["version"]] for body in project.bodies("acme")]


def pinning_only_one_type(project):
    public_id = project.create("acme")["id"]
    _register_second_versions(project)
    webhooks_app.endpoints.pin(public_id, "order.paid", 1, only=True)
    _emit_both_types(project)
    shown = project.api("GET", f"webhooks/{public_id}")
    return {
        "shown": {name: shown[name] for name in ("api_version", "event_versions")},
        "received": _list_versions(project),
    }


def ending_an_old_version(project):
    project.create("acme")
    _register_second_versions(project)
    command = ("webhooks_pin", "--all", "--yes", "--type", "order.paid")
    statuses = [project.manage(*command, "--type", "order.shipped", "--to", "1", "--only")]
    _emit_both_types(project)
    statuses.append(project.manage(*command, "--to", "2", "--upgrade"))
    _emit_both_types(project)
    return {"statuses": statuses, "received": _list_versions(project)}


def minimum_concurrency_of_an_endpoint(project):
    from webhooks_app.models import EndpointState

    public_id = project.create("acme")["id"]
    update = webhooks_app.endpoints.update
    return {
        "above the maximum": outcome(update, public_id, min_in_flight=30, max_in_flight=10),
        "valid": outcome(update, public_id, min_in_flight=30),
        "shown": project.api("GET", f"webhooks/{public_id}")["min_in_flight"],
        "limit": EndpointState.objects.get().window,
    }


def suppressing_model_events(project):
    from . import shop

    shop.connect_orders(project)
    with webhooks_app.suppress_model_events():
        order = shop.Order.objects.create(status="imported")
        project.emit("acme", {"n": 1})
    with webhooks_app.suppress_model_events(shop.Order):
        shop.Order.objects.create().delete()
    order.status = "paid"
    order.save()
    return shop.list_events(project)
