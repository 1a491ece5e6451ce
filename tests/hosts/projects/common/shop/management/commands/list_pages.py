"""Builds a URL for every route of the app. A route with an unknown parameter raises KeyError."""

import json
from itertools import product

from django.apps import apps
from django.core.management import BaseCommand
from django.urls import get_resolver, resolve, reverse

from webhooks_app.admin.endpoint_actions import ACTIONS

# The model that `id` refers to, by the start of the URL name. All other routes take an endpoint.
ID_MODELS = {
    "attempt": "Attempt",
    "delivery": "Delivery",
    "event": "Event",
    "job": "Job",
    "resend": "Delivery",
    "subscription": "TopicSubscription",
    "tested": "Attempt",
}
JOB_KINDS = {"backfill_progress": "backfill", "recovery": "recover"}
AREAS = {"admin": "admin", "webhooks_app": "api", "webhooks_portal": "portal"}
# A portal link works only once, so the tests open it themselves.
NOT_PAGES = {None, "enter", "route-not-found"}


def routes(resolver, namespaces=(), area=None):
    for entry in resolver.url_patterns:
        if hasattr(entry, "url_patterns"):
            nested = (*namespaces, entry.namespace) if entry.namespace else namespaces
            yield from routes(entry, nested, AREAS.get(entry.app_name, area))
        elif area and entry.name not in NOT_PAGES:
            yield area, namespaces, entry


def first(model_name, **filters):
    return apps.get_model("webhooks_app", model_name).objects.filter(**filters).earliest("pk")


def values(area, name, parameter):
    if parameter == "object_id":
        return [first(name.split("_")[2]).pk]
    if name in JOB_KINDS:
        return [first("Job", kind=JOB_KINDS[name]).public_id]
    if parameter == "id":
        return [first(ID_MODELS.get(name.split("-")[0], "Endpoint")).public_id]
    if parameter == "endpoint_id":
        return [first("Endpoint").pk]
    if parameter == "event_id":
        return [first("Event").public_id]
    verbs = list(ACTIONS) if area == "admin" else ["delete"]
    exports = {"table": ["attempts"], "file_format": ["csv"]}
    return {**exports, "app_label": ["webhooks_app"], "name": ["order.paid"], "verb": verbs}[parameter]


def accepts_get(api_path):
    view = resolve(api_path.removeprefix("/webhooks"), "webhooks_app.api.urls").func
    return "get" in getattr(view, "actions", ["get"])


class Command(BaseCommand):
    def handle(self, **options):
        pages = []
        for area, namespaces, route in routes(get_resolver()):
            if area == "admin" and not route.name.startswith(("webhooks_app", "index", "app_list")):
                continue
            choices = [values(area, route.name, each) for each in route.pattern.regex.groupindex]
            for arguments in product(*choices):
                path = reverse(":".join([*namespaces, route.name]), args=arguments)
                if area != "api" or accepts_get(path):
                    pages.append((area, route.name, path))
        return json.dumps(pages)
