"""Enable, disable, pause, resume and delete an endpoint."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

from ... import conf
from ...core.health import FIRST_WINDOW
from ...core.retry import with_span
from ...core.states import DEAD_LETTERED
from ...core.stored import spans
from ...db import transactions
from ...exceptions import InvalidRequest, NotFound
from ...models import Endpoint, EndpointSecret, EndpointState
from ...tenancy import partner_of
from ..access import audit
from ..access.actor import WEBHOOKS_MANAGE, Actor, require
from ..access.audit import Check, locked
from ..access.visible import require_reading
from ..deliveries.cancel import End, end_open
from .change import CLOSED_BREAKER, FRESH_HEALTH, change, change_state, renew
from .owner import chosen_by, earlier_wait, keeps_earlier

URL_CHANGED = EndpointState.DisabledReason.URL_CHANGED
# Whose URL has to prove itself: a test enables them.
UNPROVEN = (URL_CHANGED, EndpointState.DisabledReason.UNVERIFIED)
OPENED = {"enabled": True, "disabled_reason": None, "disabled_at": None}


def enable(actor: Actor, endpoint: Endpoint) -> Endpoint:
    """Let deliveries leave again; those that came due meanwhile were dead-lettered and can be replayed.

    An endpoint that is enabled already stays as it is, its failures included: repeating the request must
    not keep a broken receiver from ever being disabled. Where a former partner of the tenant chose the place,
    whoever enables it answers for that from then on.

    Raises:
        Conflict: `deliveries_pending`, for a partner that would answer for it from then on, while events from
            before the tenant was its own wait.
        InvalidRequest: naming `enabled`, while a changed URL has not proven itself (a test does that), or
            `expires_at`, once that is over.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:manage`; where a former partner chose the place, also without what
            reading the endpoint's events takes.
    """
    require(actor, WEBHOOKS_MANAGE)
    with locked(actor, endpoint) as (fresh, state):
        if state.disabled_reason in UNPROVEN and not state.enabled:
            raise InvalidRequest(
                [
                    (
                        "enabled",
                        "the URL is not verified; send a test, which enables the webhook if it succeeds",
                    )
                ],
                fix="Send a test event. The webhook is enabled if the URL responds correctly.",
            )
        if fresh.expires_at is not None and fresh.expires_at <= transactions.db_now(conf.current().DATABASE):
            raise InvalidRequest([("expires_at", "is in the past; set a later time, or null")])
        if not state.enabled:
            switch_on(actor, fresh, state, _taken_over(actor, fresh))
    return fresh


def _has_left(alias: str, endpoint: Endpoint) -> bool:
    """Whether the endpoint's tenant is no longer with the partner that chose where the endpoint is."""
    chooser = endpoint.chosen_by_partner
    return chooser is not None and chooser != partner_of(alias, endpoint.tenant_id or "")


def _taken_over(actor: Actor, endpoint: Endpoint) -> dict[str, Any]:
    """Return the columns by which the actor answers for a place that a former partner chose; else none."""
    if not _has_left(conf.current().DATABASE, endpoint):
        return {}
    require_reading(actor, endpoint.events)
    # Nothing leaves for a disabled endpoint, so its locks keep nobody waiting.
    if keeps_earlier(actor, endpoint):
        raise earlier_wait()
    return {"chosen_by_partner": chosen_by(actor, endpoint.tenant_id)}


def switch_on(
    actor: Actor,
    endpoint: Endpoint,
    state: EndpointState,
    columns: Mapping[str, Any] | None = None,
    **why: str,
) -> None:
    """Enable a locked endpoint that is disabled, and write columns of it.

    `why` goes into the audit beside the reason it was disabled for.
    """
    alias = conf.current().DATABASE
    now = transactions.db_now(alias)
    details = {"disabled_reason": state.disabled_reason, **why}
    audit.record(actor, "webhook.enabled", endpoint, details=details, now=now)
    renew(actor, endpoint, state, {**OPENED, **FRESH_HEALTH}, cause="enabled", now=now)
    change(alias, endpoint, now, columns)


PARTNER_CHANGED = EndpointState.DisabledReason.PARTNER_CHANGED


def disable(actor: Actor, endpoint: Endpoint, *, reason: str = "manual") -> Endpoint:
    """Stop sending. An endpoint that is disabled already keeps its reason.

    Raises:
        InvalidRequest: for an unknown reason.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    if reason not in EndpointState.DisabledReason.values:
        raise InvalidRequest([("reason", f"must be one of {', '.join(EndpointState.DisabledReason.values)}")])
    with locked(actor, endpoint) as (fresh, state):
        if not state.enabled:
            return fresh
        alias = conf.current().DATABASE
        now = transactions.db_now(alias)
        closed = {"enabled": False, "disabled_reason": reason, "disabled_at": now}
        change_state(alias, state, closed, new_life=True)
        change(alias, fresh, now)
        audit.record(actor, "webhook.disabled", fresh, details={"reason": reason}, now=now)
    return fresh


def disable_left(actor: Actor, tenant_ids: Collection[str]) -> int:
    """Disable the endpoints of these tenants whose place a former partner chose; return how many.

    Belongs into the transaction that moves the tenants. Where nobody calls it, the next event of the tenant,
    or the next delivery, finds out.
    """
    alias = conf.current().DATABASE
    rows = Endpoint.objects.using(alias).filter(deleted_at__isnull=True, chosen_by_partner__isnull=False)
    chosen = rows.filter(tenant_id__in=tenant_ids).order_by("pk")
    left = [endpoint for endpoint in chosen if _has_left(alias, endpoint)]
    for endpoint in left:
        with suppress(NotFound):  # deleted meanwhile
            disable(actor, endpoint, reason=PARTNER_CHANGED.value)
    # Whoever enables one that was disabled before is to know whose choice it was. A URL that nobody has
    # confirmed still has to prove itself first.
    states = EndpointState.objects.using(alias).filter(enabled=False, endpoint__in=left)
    states.exclude(disabled_reason__in=UNPROVEN).update(disabled_reason=PARTNER_CHANGED)
    return len(left)


def pause(actor: Actor, endpoint: Endpoint) -> Endpoint:
    """Hold the endpoint's deliveries; requests under way end as they may. Paused already: nothing changes.

    Raises:
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    with locked(actor, endpoint) as (fresh, state):
        if state.paused_at is None:
            alias = conf.current().DATABASE
            now = transactions.db_now(alias)
            change_state(alias, state, {"paused_at": now})
            change(alias, fresh, now)
            audit.record(actor, "webhook.paused", fresh, now=now)
    return fresh


def resume(actor: Actor, endpoint: Endpoint) -> Endpoint:
    """Let the held deliveries go: end a pause and a silence, and close a breaker that is not closed.

    What is due leaves at once. A delivery whose own answer asked for a wait keeps to it.

    As when a breaker closes by itself, the receiver is met with few requests. Its failures in a row are not
    forgiven: a receiver that still fails opens the breaker again with one more, and repeating the request
    does not keep it from ever being disabled. Held by none of them: nothing changes.

    Raises:
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    with locked(actor, endpoint) as (fresh, state):
        alias = conf.current().DATABASE
        now = transactions.db_now(alias)
        silent = state.hold_until is not None and state.hold_until > now
        held = silent or state.paused_at is not None
        broken = state.breaker != EndpointState.Breaker.CLOSED
        if held or broken:
            if held:
                ended: dict[str, Any] = {"paused_at": None, "hold_until": None}
                if silent:
                    # Nor does it count towards the policy's window. A pause is noted by the lease.
                    ended["held_spans"] = with_span(
                        spans(state.held_spans), state.last_failure_at or now, now
                    )
                change_state(alias, state, ended)
                audit.record(actor, "webhook.resumed", fresh, now=now)
            if broken:
                columns = {**CLOSED_BREAKER, "window": FIRST_WINDOW}
                renew(actor, fresh, state, columns, cause="resumed", now=now)
            change(alias, fresh, now)
    return fresh


def ignore(actor: Actor, endpoint: Endpoint, *, on: bool = True) -> None:
    """Show and tell nobody any more of what has failed so far; deliveries go on as ever.

    It is shown again once it has worked and fails anew, or with `on=False`.

    Raises:
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    with locked(actor, endpoint) as (fresh, state):
        now = transactions.db_now(conf.current().DATABASE)
        state.ignored_at = now if on else None
        state.save(update_fields=["ignored_at"])
        audit.record(actor, "webhook.ignored" if on else "webhook.shown", fresh, now=now)


DELETED = End(DEAD_LETTERED, "endpoint_deleted")


def delete_endpoint(actor: Actor, endpoint: Endpoint, *, check: Check | None = None) -> None:
    """Delete the endpoint. The evidence of its attempts stays until its retention is over.

    A request under way ends as it may; its delivery ends with it.

    Args:
        check: called with the locked endpoint and state before anything changes; raises to prevent it.

    Raises:
        NotFound: deleted already, or not the actor's.
        PermissionDenied: without `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    alias = conf.current().DATABASE
    with locked(actor, endpoint, check) as (fresh, state):
        now = transactions.db_now(alias)
        EndpointSecret.objects.using(alias).filter(endpoint=fresh).delete()
        change_state(alias, state, {}, new_life=True)
        forgotten = {"headers": [], "events": [], "identity_ids": [], "url": fresh.url.partition("?")[0]}
        change(alias, fresh, now, {"deleted_at": now, "authentication": None, **forgotten})
        Endpoint.objects.using(alias).filter(dead_letter_to=fresh.public_id).update(dead_letter_to=None)
        audit.record(actor, "webhook.deleted", fresh, now=now)
    # The first of its open deliveries; workers and `prune` end the others, and nobody waits for that.
    end_open(alias, fresh.pk, DELETED)
