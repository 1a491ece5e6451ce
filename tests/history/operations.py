"""The operations in the app's registries, and the reasons why some have no workload."""

from django.contrib import admin
from django.core.management import get_commands

from webhooks_app.actions.jobs.runner import STEPS
from webhooks_app.admin.endpoint_actions import ACTIONS
from webhooks_app.api.routes import ROUTES_BY_NAME
from webhooks_app.api.urls import VIEWS_BY_NAME
from webhooks_app.portal import urls as portal_urls
from webhooks_app.portal import webhooks as portal_webhooks

# Each reason has the patterns of its operations. If a change makes a reason untrue, add a workload.
UNMEASURED = {
    "It reads no events, deliveries, attempts or audit entries.": (
        "admin *_add",
        "admin apikey_change*",
        "admin apikey_delete",
        "admin endpoint_portal_link",
        "admin inboundevent_change",
        "admin partner_change*",
        "admin partner_delete",
        "admin refusedrecord_change*",
        "admin tenant_delete",
        "admin topicsubscription_change*",
        "admin topicsubscription_delete",
        "api * portal-link-*",
        "api * subscription-*",
        "api GET asyncapi",
        "api GET catalogue",
        "api GET customer-*",
        "api GET docs*",
        "api GET event-type-list",
        "api GET jwks",
        "api GET openapi",
        "api GET public-key",
        "api GET schema",
        "api POST aws-trust-policy-list",
        "command webhooks_apikey",
        "command webhooks_receiver",
        "command webhooks_schemas",
        "command webhooks_verify",
        "portal addresses",
        "portal enter",
        "portal event_document",
    ),
    "Django adds this view to every model. It reads one row and Django's own log, or is forbidden.": (
        "admin *_history",
        "admin attempt_delete",
        "admin auditentry_delete",
        "admin delivery_delete",
        "admin event_delete",
        "admin inboundevent_delete",
        "admin job_delete",
        "admin outboxentry_delete",
        "admin refusedrecord_delete",
    ),
    "It reads or changes the rows of one event, endpoint, attempt or job, which it finds by their ID.": (
        "admin endpoint_verb expire-secrets",
        "admin endpoint_verb ignore",
        "admin endpoint_verb rotate-token",
        "admin endpoint_verb show",
        "admin event_waiting",
        "admin outboxentry_change",
        "api POST event-cancel",
        "api POST job-cancel",
        "api POST receipts",
        "api POST webhook-expire-old-secrets",
        "api POST webhook-rotate-token",
        "portal consumer",
        "portal expire_secret",
    ),
    "It counts the endpoints of one owner, and changes that owner's row.": (
        "admin *_resume",
        "admin *_suspend",
    ),
    "It sends one request, and stores its attempt.": (
        "admin endpoint_verb test",
        "api POST delivery-resend",
        "api POST webhook-test",
        "portal act forged-test",
        "portal act test",
        "portal example",
        "portal resend",
    ),
    "It is part of the delivery path, which `tests/pipeline/test_linear_cost.py` measures.": (
        "api POST consumer-ack",
        "api POST consumer-extend",
        "api POST consumer-nack",
        "api POST consumer-pull",
        "command webhooks_run",
    ),
    "Its job is to visit a tenant's rows in the project's tables. It reads only the newest deliveries.": (
        "admin endpoint_verb backfill",
        "api * webhook-delivery-*backfill",
        "job backfill",
        "portal backfill*",
    ),
    "Its job is to compare every entry of an outbox with the events.": ("command webhooks_recover_outbox",),
    "It is a client of the REST API's lists, which have workloads.": ("command webhooks_listen",),
    "Its job is to visit all tenants, endpoints, secrets or sequence counters, or those of a file.": (
        "admin job_*_sending",
        "api POST broadcast-list",
        "command webhooks_advance_sequences",
        "command webhooks_copy_sequences",
        "command webhooks_import",
        "command webhooks_isolate_copy",
        "command webhooks_pin",
        "command webhooks_reseal",
        "command webhooks_sending",
        "job broadcast",
    ),
}
_PORTAL_VERBS = (*portal_webhooks._ACTIONS, *portal_webhooks._TEST_ACTIONS)


def name_request(method, view_name, verb=None):
    """Return the name of the operation that a request runs."""
    namespace, _, name = view_name.partition(":")
    if namespace == "webhooks_app":
        return f"api {method} {name}"
    site = namespace.removeprefix("webhooks_")
    return " ".join(filter(None, (site, name.removeprefix("webhooks_app_"), verb)))


def list_operations():
    """Return the names of all REST operations, pages, commands and kinds of job."""
    return {
        *_list_api_operations(),
        *_list_pages("webhooks_portal", portal_urls.urlpatterns, _PORTAL_VERBS),
        *_list_admin_pages(),
        *(f"command {name}" for name, app in get_commands().items() if app == "webhooks_app"),
        *(f"job {kind}" for kind in STEPS),
    }


def _list_api_operations():
    for name in ROUTES_BY_NAME:
        view = VIEWS_BY_NAME[name]
        methods = getattr(view, "actions", None) or ["post" if name == "receipts" else "get"]
        yield from (f"api {method.upper()} {name}" for method in methods if method != "head")


def _list_admin_pages():
    yield "admin app_list"
    for model, model_admin in admin.site._registry.items():
        if model._meta.app_label == "webhooks_app":
            yield from _list_pages("admin", model_admin.get_urls(), ACTIONS)


def _list_pages(namespace, patterns, verbs):
    for pattern in patterns:
        if pattern.name:
            for verb in verbs if "verb" in pattern.pattern.converters else [None]:
                yield name_request("GET", f"{namespace}:{pattern.name}", verb)
