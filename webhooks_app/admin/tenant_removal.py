"""The admin page that removes a tenant's access, endpoints and payloads."""

from typing import Any

from django import forms

from ..actions.access.actor import Actor
from ..core.text.readable import make_readable
from ..models import Job
from ..tenants import preview_removal, remove_tenant
from .customer_names import get_name_or_id
from .forms import TenantInput
from .pages import Action, Summary

# A removal does what each of these permissions allows.
REMOVAL_PERMISSIONS = tuple(
    f"webhooks_app.{name}"
    for name in ("delete_tenant", "delete_apikey", "change_endpoint", "delete_endpoint", "delete_event")
)
_LABELS = {
    "api_keys": "API keys to revoke",
    "portal_links": "Portal links to revoke",
    "topic_subscriptions": "Topic subscriptions to pause",
    "endpoints": "Endpoints to delete",
    "payloads": "Payloads to erase",
}


class RemovalForm(forms.Form):
    """Asks for an ID, because a tenant does not need a `Tenant` row."""

    tenant = forms.CharField(label="Tenant ID", strip=False, widget=TenantInput)
    repeated = forms.CharField(label="Tenant ID again", strip=False, help_text="Type the ID to confirm.")

    def clean_repeated(self) -> str:
        """Reject an ID that differs from the first one."""
        repeated: str = self.cleaned_data["repeated"]
        if repeated != self.cleaned_data.get("tenant"):
            raise forms.ValidationError("The two IDs are different.")
        return repeated


def _count(actor: Actor, _: None, values: dict[str, Any]) -> Summary:
    counts = preview_removal(values["tenant"], actor=actor)
    if all(count == 0 for count in counts.values()):
        text = "This tenant has nothing to remove. Check its ID, which is case-sensitive."
        return Summary(text, can_run=False)
    found = " ".join(
        f"{_LABELS[name]}: {'too many to count' if count is None else format(count, ',')}."
        for name, count in counts.items()
        if count != 0
    )
    name = make_readable(get_name_or_id(values["tenant"]))
    return Summary(f"This removes the data of {name}. {found} You cannot undo this.")


def _remove(actor: Actor, _: None, values: dict[str, Any]) -> Job:
    return remove_tenant(values["tenant"], actor=actor).job


REMOVE = Action(
    title="Remove a tenant's data",
    text="This revokes the tenant's API keys and portal links, pauses its topic subscriptions, deletes its "
    "endpoints and erases its payloads. You cannot undo this.",
    button="Remove",
    run=_remove,
    count=_count,
    form=RemovalForm,
)
