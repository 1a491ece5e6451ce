"""The callbacks of the project that hosts the app. They fail while the schedule says so."""

from tests.conformance.driving import SECRET
from tests.week.customers import TENANTS
from tests.week.schedule import Kind
from webhooks_app import Actor
from webhooks_app.extensions import BodyFormat, Content

TENANT_HEADER = "Week-Tenant"
OWNER_DOMAIN = "owners.example"
SETTINGS = {
    "ACTOR_RESOLVER": f"{__name__}.resolve_actor",
    "OWNER_EMAILS": f"{__name__}.get_owner_emails",
    "TENANCY": f"{__name__}.Tenancy",
    "SECRET_RESOLVER": f"{__name__}.resolve_secret",
    "BODY_FORMATS": [f"{__name__}.ShopFormat"],
}
# The current troubles. The app imports the callbacks by name, so they cannot be given an argument.
troubles = set()
# The events whose data the body format cannot handle until it is fixed.
unrenderable_ids = set()


def _fail_during(kind, target):
    if (kind, target) in troubles:
        raise OSError(f"simulated {kind} of {target}")


class Tenancy:
    def partner_of(self, tenant_id):
        _fail_during(Kind.PARTNER_LOOKUP_ERROR, tenant_id)

    def is_suspended(self, tenant_id, partner_id):
        _fail_during(Kind.SUSPENSION_LOOKUP_ERROR, tenant_id)
        return (Kind.SUSPENSION, tenant_id) in troubles

    def retention_days(self, tenant_id):
        return TENANTS[tenant_id].retention_days


def resolve_actor(request):
    tenant = request.headers.get(TENANT_HEADER)
    return tenant and Actor("user", tenant, "tenant", tenant, permissions={"webhooks:manage"})


def get_owner_emails(endpoint):
    return [f"{endpoint.external_id}@{OWNER_DOMAIN}"]


def resolve_secret(reference):
    _fail_during(Kind.RESOLVER_ERROR, "cargo-vault")
    return SECRET


class ShopFormat(BodyFormat):
    name = "shop"
    label = "Shop payload"

    def render(self, event, options):
        _fail_during(Kind.FORMAT_ERROR, options.endpoint.external_id)
        if event.id in unrenderable_ids:
            raise KeyError("customer")
        return Content(event.data, media_type="application/json")
