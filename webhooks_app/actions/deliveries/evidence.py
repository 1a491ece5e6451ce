"""Export an event's delivery evidence for independent verification.

The evidence of a delivery is a hash chain of entries about its attempts. The export calls each entry a hop.
"""

from json import loads
from typing import Any

from ...core.proofs.evidence import SCHEME
from ...models import Attempt, Event, Evidence
from ..access.actor import Actor
from ..access.visible import visible_endpoints

# The export is truncated for events that were sent to very many endpoints.
MAX_ENTRIES = 1_000


def export_evidence(actor: Actor, event: Event) -> dict[str, Any]:
    """Return the hash chains of an event's deliveries to the actor's endpoints, oldest first."""
    rows = list(
        Evidence.objects.filter(event_id=event.public_id).order_by("delivery_id", "number")[:MAX_ENTRIES]
    )
    entries = {row.pk: loads(row.entry) for row in rows}
    endpoint_ids = {entry["webhook_id"] for entry in entries.values()}
    visible_ids = set(
        visible_endpoints(actor).filter(public_id__in=endpoint_ids).values_list("public_id", flat=True)
    )
    attempts = Attempt.objects.filter(delivery_id__in={row.delivery_id for row in rows})
    digests = {
        (delivery_id, number): digest
        for delivery_id, number, digest in attempts.values_list("delivery_id", "number", "body_sha256")
    }
    hops = [
        {
            "entry": entries[row.pk],
            "hash": bytes(row.hash).hex(),
            "salt": _to_hex(row.salt),
            "body_sha256": _to_hex(digests.get((row.delivery_id, entries[row.pk]["attempt"]))),
        }
        for row in rows
        if entries[row.pk]["webhook_id"] in visible_ids
    ]
    return {"scheme": SCHEME, "event_id": event.public_id, "hops": hops}


def _to_hex(value: Any) -> str | None:
    return None if value is None else bytes(value).hex()
