"""Decide whether an event belongs to an endpoint's tenant or partner.

Fan-out applies this rule when it creates a delivery, and sending applies it again. A delivery refers to its
event only by primary key, and a database that was copied without its sequences gives that key to a new event.
The second check uses only columns that sending already reads.
"""

from typing import Protocol


class Owned(Protocol):
    """An event has a tenant and that tenant's partner. An endpoint has at most one of the two."""

    @property
    def tenant_id(self) -> str | None: ...

    @property
    def partner_id(self) -> str | None: ...


class Recipient(Owned, Protocol):
    """An endpoint. `chosen_by_partner` is the partner that configured the URL of a tenant's endpoint."""

    @property
    def chosen_by_partner(self) -> str | None: ...


def belongs_to_owner(endpoint: Owned, event: Owned, *, is_about_endpoint: bool = False) -> bool:
    """Return whether the event is one of the endpoint's tenant or partner. The platform owns all events.

    `is_about_endpoint` means that it is an operational event about this endpoint, such as a gap notice. Such
    an event has no tenant unless the tenant's other endpoints are notified too.
    """
    if endpoint.tenant_id is None:
        return endpoint.partner_id in (None, event.partner_id)
    return event.tenant_id == endpoint.tenant_id or (is_about_endpoint and event.tenant_id is None)


def may_receive(endpoint: Recipient, event: Owned, *, is_about_endpoint: bool = False) -> bool:
    """Return whether the event may be sent to the endpoint.

    A URL that a partner configured must not receive the events from before the tenant joined that partner.
    """
    is_owned = belongs_to_owner(endpoint, event, is_about_endpoint=is_about_endpoint)
    return is_owned and endpoint.chosen_by_partner in (None, event.partner_id)
