"""Use an upgraded database as the project would: with its old API key, IDs and endpoint definitions."""

import json
import sys
from pathlib import Path
from typing import Any

import django
from django.core.management import call_command
from django.db import transaction
from django.test import Client

import webhooks_app

from . import (
    batches_and_repairs,
    emission_times,
    event_origins,
    pins_and_personal_fields,
    single_pins,
    stalls_and_links,
    waiting_work,
)
from .client import Api, emit_order


def open_admin_pages() -> dict[str, int]:
    from django.contrib import admin
    from django.contrib.auth.models import User

    client, paths = Client(), ["/admin/webhooks_app/"]
    client.force_login(User.objects.create_superuser("admin"))
    for model in admin.site._registry:
        if model._meta.app_label == "webhooks_app":
            base = f"/admin/webhooks_app/{model._meta.model_name}/"
            rows = model.objects.order_by("pk")[: None if model.__name__ == "Endpoint" else 1]
            paths += [base, *(f"{base}{row.pk}/change/" for row in rows)]
    return {path: client.get(path, follow=True).status_code for path in paths}


def resume(manifest: dict[str, Any]) -> dict[str, Any]:
    from .host import post_from_github

    api = Api(manifest["key"])
    emitted = {}
    assert post_from_github("handled") == 200
    pages = open_admin_pages()
    call_command("webhooks_prune", stdout=sys.stderr)
    for name, endpoint in manifest["endpoints"].items():
        path = f"webhooks/{endpoint['id']}"
        shown = api("GET", path)
        for listing in ("deliveries", "attempts", "health"):
            api("GET", f"{path}/{listing}")
        api(
            "PATCH", path, {field: shown[field] for field in ("url", "events", "headers", "policy_overrides")}
        )
        if shown["paused"]:
            api("POST", f"{path}/resume", {})
        event = emit_order(name)
        emitted[name] = {"id": event.id, "sequence": event.sequence}
    with transaction.atomic():
        repeated = webhooks_app.emit("order.paid", {}, tenant="standard", event_id="order-1001")
    reposted = [[post, api("POST", "events", **post)["id"]] for post, _ in manifest["posted"]]
    return {
        "pages": pages,
        "resumed": waiting_work.resume(api, manifest["waiting"]) if "waiting" in manifest else None,
        "resumed_origins": event_origins.resume(api, manifest["origins"]) if "origins" in manifest else None,
        "repaired": batches_and_repairs.resume(api, manifest["repairs"]) if "repairs" in manifest else None,
        "overrides": emission_times.resume(api, manifest["emissions"]) if "emissions" in manifest else None,
        "repinned": pins_and_personal_fields.resume(manifest["pins"]) if "pins" in manifest else None,
        "shown_pin": single_pins.resume(api, manifest["single_pin"]) if "single_pin" in manifest else None,
        "used_links": stalls_and_links.resume(manifest["portal"]) if "portal" in manifest else None,
        "emitted": emitted,
        "repeated": [repeated.id, repeated.created],
        "reposted": reposted,
    }


if __name__ == "__main__":
    django.setup()
    print(json.dumps(resume(json.loads(Path(sys.argv[1]).read_text()))))
