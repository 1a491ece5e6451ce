"""Functions and classes that a project provides through settings, and that know its tenants."""


class Host:
    """A project's custom tenancy class."""

    def partner_of(self, tenant_id: str) -> str | None:
        return "house" if tenant_id.startswith("h-") else None

    def is_suspended(self, tenant_id: str | None, partner_id: str | None) -> bool:
        return tenant_id == "h-bad"

    def retention_days(self, tenant_id: str) -> int | None:
        return 3 if tenant_id == "h-short" else None


def get_contact(endpoint):
    return [f"it@{endpoint.tenant_id}.example"]
