"""Portal access for the shop's customers: the actor resolver and login links."""

from django.apps import apps
from django.contrib.auth import get_user_model, login
from django.core import signing
from django.http import HttpRequest, HttpResponse, HttpResponseForbidden
from django.shortcuts import redirect

from webhooks_app import Actor

SALT = "shop.customer"
LINK_MAX_AGE_SECONDS = 24 * 3600


def resolve_actor(request: HttpRequest) -> Actor | None:
    """Return the actor for the customer whose ID is the username, or None for staff and API requests."""
    if "Authorization" in request.headers or not request.user.is_authenticated or request.user.is_staff:
        return None
    name = request.user.get_username()
    if not apps.get_model("shop.Customer").objects.filter(pk=name).exists():
        return None
    return Actor("customer", str(request.user.pk), "tenant", name, permissions={"webhooks:manage"})


def build_login_link(customer_id: str) -> str:
    """Return a login link that is valid for one day. A real shop would use its own login page."""
    return f"/customer/{signing.dumps(customer_id, salt=SALT)}/"


def log_in_customer(request: HttpRequest, token: str) -> HttpResponse:
    """Log in the customer and redirect to the portal."""
    try:
        name = signing.loads(token, salt=SALT, max_age=LINK_MAX_AGE_SECONDS)
    except signing.BadSignature:
        return HttpResponseForbidden("This link is invalid or has expired.")
    user, _ = get_user_model().objects.get_or_create(username=name)
    login(request, user, backend="django.contrib.auth.backends.ModelBackend")
    return redirect("webhooks_portal:webhooks")
