"""Events that come in through the API: for whom the caller may speak, and the id that keeps tenants apart."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from django.db import transaction
from django.db.models import Sum
from django.db.models.functions import Length

from .. import conf
from ..actions.access import audit
from ..actions.access.actor import Actor
from ..actions.access.quotas import Quota, charge
from ..core.ids import IdError, tenant_event_id
from ..core.matching import EventFacts
from ..db.transactions import reading
from ..events import EventRef, emit_many
from ..exceptions import ActionError, InvalidEvent, InvalidRequest, NotFound
from ..models import OutboxEntry
from ..pipeline.fan_out.match import read_subscribers
from ..pipeline.quotas import ROW
from ..tenancy import partner_of, partners_of
from .legacy_event_ids import find_legacy_ids

# In so many rows and indexes the labels of an event stand, besides its body.
PLACES: Final = 5
# What a row has room for.
USUAL: Final = 200
Names = Mapping[str, str]
# Place in the list and path within the event -> the path in the caller's words; the empty path is the event.
NameAt = Callable[[str, str], str]
PartnerOf = Callable[[str], str | None]
# What `emit` calls its arguments, in the words of the API.
NAMES: Final[Names] = {
    "tenant": "tenant_id",
    "identity": "identity_id",
    "owner kind": "owner/kind",
    "owner id": "owner/id",
}


@dataclass(frozen=True, slots=True)
class Recorded:
    """Events as recorded, in their order, and what is left of the caller's storage quota, if it has one."""

    refs: list[EventRef]
    quota: Quota | None


def ingest(actor: Actor, values: Mapping[str, Any], names: Names = NAMES) -> Recorded:
    """Record one event for the caller's tenant, for one of its tenants, or (platform) for any or none.

    Args:
        names: what the caller calls the values, for its errors.

    Raises:
        InvalidRequest, InvalidEvent: a value is refused.
        NotFound: `tenant_not_found`, somebody else's.
        QuotaExceeded: the caller's keys have written too much.
    """
    return _ingest(actor, [values], lambda _, path: _renamed(path, names))


def ingest_many(
    actor: Actor, events: Sequence[Mapping[str, Any]], *, at: str = "", names: Names = NAMES
) -> Recorded:
    """Record events in one transaction, all or none; errors name the place of the event in the list.

    Args:
        at: where the list stands in the request, such as `events/`.

    Raises as `ingest`.
    """
    return _ingest(actor, events, lambda place, path: f"{at}{place}/{_renamed(path, names)}".rstrip("/"))


def tenant_for(actor: Actor, given: str | None, partner: PartnerOf | None = None) -> str | None:
    """Return the tenant that an event of the caller's is about.

    Args:
        partner: tells the partner of a tenant; default: it is looked up.

    Raises:
        InvalidRequest: a partner has to name one of its tenants.
        NotFound: `tenant_not_found`, somebody else's.
    """
    if actor.scope == "platform":
        return given
    if actor.scope == "partner":
        if given is None:
            raise InvalidRequest([("tenant_id", "is required: name one of the partner's tenants")])
        look_up = partner or partial(partner_of, conf.current().DATABASE)
        own = look_up(given) == actor.scope_id
    else:
        own = given in (None, actor.scope_id)
    if not own or actor.scope_id is None:
        raise NotFound("there is no such tenant", code="tenant_not_found")
    return given or actor.scope_id


def environment_for(actor: Actor, given: str | None) -> str:
    """Return the environment of an event of the caller's. Raises InvalidRequest for another than its own."""
    if given is not None and actor.environment not in (None, given):
        raise InvalidRequest([("environment", f"must be {actor.environment}, like the key's")])
    return given or actor.environment or "live"


@contextmanager
def told_as(name: Callable[[str], str]) -> Iterator[None]:
    """Let errors speak of values by the caller's names; `name` turns a path of ours into one of theirs."""
    try:
        yield
    except InvalidEvent as error:
        raise type(error)(name(error.path.lstrip("/")), error.message) from None
    except InvalidRequest as error:
        told = [(name(path), message) for path, message in error.errors]
        raise InvalidRequest(told, code=error.code, fix=error.fix) from None
    except ActionError as error:
        place = name("")
        message = f"{place}: {error.message}" if place else error.message
        raise type(error)(message, code=error.code, fix=error.fix) from None


def _ingest(actor: Actor, events: Sequence[Mapping[str, Any]], name: NameAt) -> Recorded:
    tenant = partial(tenant_for, actor, partner=_partners(actor, events).get)
    items = []
    for place, values in enumerate(events):
        with told_as(partial(name, str(place))):
            items.append(_item(actor, values, tenant))
    given_ids = [values.get("event_id") for values in events]
    for place, event_id in find_legacy_ids(items, given_ids, is_partner=actor.scope == "partner").items():
        items[place]["event_id"] = event_id
    # Before anything is locked: the caller's webhooks may be many.
    deliveries = [] if actor.scope == "platform" else _deliveries(actor, items)
    with transaction.atomic(using=conf.current().DATABASE):
        with told_as(lambda path: name(*path.partition("/")[::2])):
            refs = emit_many(items, using=conf.current().DATABASE)
        quota = None if actor.scope == "platform" else charge(actor, _size(refs, items, deliveries))
        if actor.kind == "staff":
            tenants, ids = {item["tenant"] for item in items}, [ref.id for ref in refs if ref.created]
            about = tenants.pop() if len(tenants) == 1 else None
            audit.record(actor, "events.created", about, details={"event_ids": ids})
    return Recorded(refs, quota)


def _size(refs: Sequence[EventRef], items: Sequence[Mapping[str, Any]], deliveries: Sequence[int]) -> int:
    """Return what events cost; one that was known already costs the place of its answer.

    An owner's first event pays for the row that counts them, which is kept for good.
    """
    made = [place for place, ref in enumerate(refs) if ref.created]
    if not made:
        return ROW * len(refs)
    entries = OutboxEntry.objects.using(conf.current().DATABASE)
    mine = entries.filter(event_id__in=[refs[place].id for place in made])
    size = mine.aggregate(size=Sum(Length("body")))["size"] or 0
    rows = len(refs) + sum((refs[place].sequence == 1) + deliveries[place] for place in made)
    return ROW * rows + size + PLACES * sum(_labels(items[place]) for place in made)


def _labels(item: Mapping[str, Any]) -> int:
    """Return by how much an event's labels, which stand in its rows and their indexes too, are long."""
    labels = "".join(str(item[name] or "") for name in ("type", "identity", "owner", "subject"))
    return max(0, len(labels.encode("utf-8", "replace")) - USUAL)


def _deliveries(actor: Actor, items: Sequence[Mapping[str, Any]]) -> list[int]:
    """Count how many of the webhooks in the caller's reach get each; those above are none of its business."""
    alias, own = conf.current().DATABASE, str(actor.scope_id)
    is_partner = actor.scope == "partner"
    partner_id = own if is_partner else partner_of(alias, own)
    tenants = {item["tenant"] for item in items}
    identities = {item["identity"] for item in items if item["identity"] is not None}
    with reading(alias) as tx:
        found = read_subscribers(tx, tenants, [own] if is_partner else [], identities=identities)
    subscribers = replace(found, platform=[])
    return [len(subscribers.of(_facts(item, partner_id))) for item in items]


def _facts(item: Mapping[str, Any], partner_id: str | None) -> EventFacts:
    return EventFacts(
        type=item["type"],
        tenant_id=item["tenant"],
        partner_id=partner_id,
        identity_id=item["identity"],
        environment=item["environment"],
    )


def _partners(actor: Actor, events: Sequence[Mapping[str, Any]]) -> Mapping[str, str]:
    """Return the partners of the tenants named, where they are asked for; one query for all."""
    if actor.scope != "partner":
        return {}
    named = {values["tenant_id"] for values in events if values.get("tenant_id") is not None}
    with reading(conf.current().DATABASE) as tx:
        return partners_of(tx, named)


def _item(
    actor: Actor, values: Mapping[str, Any], tenant: Callable[[str | None], str | None]
) -> dict[str, Any]:
    """Return the arguments of `emit`."""
    tenant_id, owner = tenant(values.get("tenant_id")), values.get("owner")
    environment = environment_for(actor, values.get("environment"))
    return {
        "type": values["type"],
        "data": values["data"],
        "tenant": tenant_id,
        "identity": values.get("identity_id"),
        "owner": (owner["kind"], owner["id"]) if owner else None,
        "subject": values.get("subject"),
        "event_id": _event_id(actor, tenant_id, environment, values.get("event_id")),
        "occurred_at": values.get("occurred_at"),
        "expires_at": values.get("expires_at"),
        "environment": environment,
    }


def _event_id(actor: Actor, tenant_id: str | None, environment: str, given: str | None) -> str | None:
    if given is None:
        return None
    partner = actor.scope_id if actor.scope == "partner" else None
    try:
        return tenant_event_id(tenant_id, given, partner=partner, environment=environment)
    except IdError as error:
        raise InvalidRequest([("event_id", str(error))]) from None


def _renamed(path: str, names: Names) -> str:
    first, *rest = path.split("/")
    return "/".join([names.get(first, first), *rest])
