"""A project whose users have several organizations. The current one is in the URL or in the session.

Every user manages alpha and delta, can only read beta, and does not belong to gamma. An organization's tenant
ID differs from its slug, so that neither can stand in for the other.
"""

from django.http import HttpResponse
from django.urls import include, path

from webhooks_app import Actor

PERMISSIONS = {"alpha": "webhooks:manage", "delta": "webhooks:manage", "beta": "webhooks:read"}
SETTINGS = {"ACTOR_RESOLVER": f"{__name__}.resolve_actor", "URL_ARGUMENTS": f"{__name__}.get_url_arguments"}


def resolve_actor(request):
    if "Authorization" in request.headers or not request.user.is_authenticated:
        return None
    match = request.resolver_match
    slug = match.kwargs["id"] if "in-url" in match.namespaces else request.session.get("organization")
    if slug not in PERMISSIONS:
        return None
    return Actor(
        "user",
        str(request.user.pk),
        "tenant",
        f"t-{slug}",
        permissions={PERMISSIONS[slug]},
        account_name=slug.title(),
    )


def get_url_arguments(tenant_id, partner_id):
    if tenant_id is None or not tenant_id.startswith("t-"):
        return None
    return {"id": tenant_id.removeprefix("t-")}


def switch(request, slug):
    request.session["organization"] = slug
    return HttpResponse("<!doctype html><title>Switched</title>")


def include_app(prefix, namespace):
    patterns = [
        path("portal/", include("webhooks_app.portal.urls")),
        path("api/", include("webhooks_app.urls")),
    ]
    return path(prefix, include((patterns, namespace)))


# The app's own routes also have an argument named `id`.
urlpatterns = [
    include_app("orgs/<str:id>/", "in-url"),
    include_app("current/", "in-session"),
    path("switch/<slug:slug>/", switch),
]
