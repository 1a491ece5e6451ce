"""The doctor checks for endpoints that may get another payload version or type than they expect."""

import json
from collections.abc import Iterator
from functools import cache

from django.db.models import Max

from ...conf import current
from ...core.events.versions import SCHEMA_VERSION
from ...core.extensions import MISSING_CONVERTER
from ...core.matching.subscriptions import matches
from ...core.states import PENDING
from ...event_types import (
    event_types,
    get_schema_versions,
    list_active_types,
    match_event_types,
    matches_only_retired,
)
from ...models import Delivery, Endpoint, Event
from ...pipeline.events.payloads import read_payloads
from ..holds import ACTIVE
from .finding import Finding, failed, warning

CONVERTER_SUBJECT = "payload converter"
MAX_LISTED_ENDPOINTS = 5
MAX_LISTED_SUBSCRIBERS = 50
# Events have no index on their type, so only this many of the newest are searched.
MAX_SEARCHED_EVENTS = 100_000
PAYLOADS_PER_QUERY = 200


def check_converter() -> Iterator[Finding]:
    """Fail if deliveries wait for PAYLOAD_CONVERTER, or if the next event of a type would.

    Such an endpoint is not stalled while it receives its other types.
    """
    if current().PAYLOAD_CONVERTER is not None or not get_schema_versions():
        return
    rows = Endpoint.objects.filter(ACTIVE, deleted_at=None, formats__0__has_key="since")
    # This also finds a stored event of an earlier version, and a delivery from before a change of the pin.
    waiting = Delivery.objects.filter(
        endpoint__in=rows,
        state=PENDING,
        priority__in=set(Delivery.Priority) - {Delivery.Priority.LIVE},
        last_error="internal_error",
        attempt_rows__detail=MISSING_CONVERTER,
    )
    waiting_ids = set(waiting.order_by().values_list("endpoint_id", flat=True).distinct())
    affected = [
        endpoint.public_id
        for endpoint in rows.only("public_id", "events", "formats").order_by("pk").iterator()
        if endpoint.pk in waiting_ids or _needs_converter(endpoint)
    ]
    if affected:
        yield failed(
            CONVERTER_SUBJECT,
            "endpoints that cannot get events in the version of a type that they are pinned to: "
            f"{len(affected)}, including {', '.join(affected[:MAX_LISTED_ENDPOINTS])}",
            "Set PAYLOAD_CONVERTER, and the waiting deliveries are sent. If the versions are compatible, the "
            "converter can return its data unchanged. If a type has never had the pinned version, also run "
            "webhooks_pin --all --type TYPE --to VERSION --upgrade, which applies to its new events.",
        )


def _needs_converter(endpoint: Endpoint) -> bool:
    pinned = endpoint.pinned_versions
    return pinned is not None and any(
        definition.get_sent_version(pinned) != definition.version
        for definition in match_event_types(endpoint.events)
    )


def check_pinned_versions() -> Iterator[Finding]:
    """Report the endpoints that get data of a new API version, labeled with the one they are pinned to."""
    settings = current()
    if settings.PAYLOAD_CONVERTER is not None:
        return
    rows = Endpoint.objects.filter(deleted_at=None, formats__0__has_key="api_version")
    outdated = [
        endpoint.public_id
        for endpoint in rows.only("public_id", "formats").order_by("pk").iterator()
        if endpoint.api_version not in (None, settings.API_VERSION)
    ]
    if outdated:
        yield warning(
            "payload versions",
            "endpoints that are pinned to an older API version get unconverted data with that version's "
            f"label: {len(outdated)}, including {', '.join(outdated[:MAX_LISTED_ENDPOINTS])}",
            'Set PAYLOAD_CONVERTER, or set the api_version of these endpoints to "latest" or null.',
        )


def check_ended_versions() -> Iterator[Finding]:
    """Report the subscribers that are pinned to a version of a type that is not registered."""
    rows = Endpoint.objects.filter(deleted_at=None, formats__0__has_key="api_version")
    affected: dict[tuple[str, int, int], list[str]] = {}
    for endpoint in rows.only("public_id", "events", "formats").order_by("pk").iterator():
        pinned = endpoint.pinned_versions
        for definition in match_event_types(endpoint.events):
            version = definition.get_sent_version(pinned)
            if definition.lacks_schema(version) or version > definition.version:
                key = (definition.name, version, definition.version)
                affected.setdefault(key, []).append(endpoint.public_id)
    for (name, version, newest), public_ids in sorted(affected.items()):
        yield warning(
            "payload versions",
            f"endpoints that are pinned to version {version} of {name}, which is not registered: "
            f"{len(public_ids)}, including {', '.join(public_ids[:MAX_LISTED_ENDPOINTS])}",
            f"Add it to previous_schemas, or run webhooks_pin --all --type {name} --to {newest} --upgrade."
            if version < newest
            else f"Deploy that version, or run webhooks_pin WHK --type {name} --to {newest} --only.",
        )


def check_retired_subscriptions() -> Iterator[Finding]:
    """Report the endpoints that subscribe to retired types, by whether they have other subscriptions."""
    if not any(definition.retired for definition in event_types()):
        return
    is_retired = cache(matches_only_retired)
    affected: dict[str, list[str]] = {}
    for endpoint in (
        Endpoint.objects.filter(deleted_at=None).only("public_id", "events").order_by("pk").iterator()
    ):
        retired = list(filter(is_retired, endpoint.events))
        if retired and retired == endpoint.events:
            affected.setdefault("only to retired types", []).append(endpoint.public_id)
        else:
            for pattern in retired:
                affected.setdefault(f"to the retired {pattern} and other types", []).append(
                    endpoint.public_id
                )
    for subscription, public_ids in sorted(affected.items()):
        yield warning(
            "retired types",
            f"endpoints that subscribe {subscription}: {len(public_ids)}, including "
            f"{', '.join(public_ids[:MAX_LISTED_SUBSCRIBERS])}",
            "If a type was renamed, subscribe them to the new name before you stop emitting the old one. "
            "Then remove the retired subscriptions.",
        )


def check_unpinned_subscribers() -> Iterator[Finding]:
    """Report the unpinned subscribers that have accepted an earlier version of a type, but not the current.

    An endpoint stops being reported when it accepts the current version, or when its events are pruned.
    """
    for definition in list_active_types():
        if definition.version == 1:
            continue
        affected: dict[int, list[str]] = {}
        for public_id, version in _find_accepted_versions(definition.name):
            if version < definition.version:
                affected.setdefault(version, []).append(public_id)
        for version, public_ids in sorted(affected.items()):
            yield warning(
                "payload versions",
                f"unpinned endpoints that have accepted version {version} of {definition.name}, but not yet "
                f"version {definition.version}: {len(public_ids)}, including "
                f"{', '.join(public_ids[:MAX_LISTED_ENDPOINTS])}",
                f"If one needs the old data, run webhooks_pin WHK --type {definition.name} --to {version} "
                "--only. With --all, that also pins the subscribers that already use the new version. This "
                "warning ends when an endpoint accepts the new version.",
            )


def _find_accepted_versions(event_type: str) -> Iterator[tuple[str, int]]:
    """Yield each unpinned subscriber's ID, with the version of the newest event that it has accepted."""
    newest_id = Event.objects.aggregate(newest=Max("pk"))["newest"] or 0
    delivered = Delivery.objects.filter(
        event__pk__gt=newest_id - MAX_SEARCHED_EVENTS,
        event__type=event_type,
        first_delivered_at__isnull=False,
    )
    event_ids = dict(delivered.order_by().values_list("endpoint_id").annotate(Max("event_id")))
    rows = Endpoint.objects.filter(deleted_at=None).only("public_id", "events", "formats").order_by("pk")
    subscribers = [
        (endpoint.public_id, event_ids[endpoint.pk])
        for endpoint in rows.iterator()
        if endpoint.pk in event_ids
        and not (endpoint.pinned_versions and endpoint.pinned_versions.covers(event_type))
        and any(matches(pattern, event_type) for pattern in endpoint.events)
    ]
    for start in range(0, len(subscribers), PAYLOADS_PER_QUERY):
        chunk = dict(subscribers[start : start + PAYLOADS_PER_QUERY])
        payloads = read_payloads(current().DATABASE, set(chunk.values()))
        for public_id, event_id in chunk.items():
            payload = payloads.get(event_id)
            if payload is not None and payload.body is not None:
                yield public_id, json.loads(payload.attributes or "{}").get(SCHEMA_VERSION, 1)
