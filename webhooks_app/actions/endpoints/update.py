"""Change an endpoint; only the given fields are touched, whatever else changes meanwhile."""

from collections.abc import Collection, Mapping
from datetime import datetime
from functools import partial
from typing import Any, TypeAlias

from ... import conf
from ...core.envelope import timestamp
from ...core.matching import wider
from ...core.ssrf import Target
from ...db import transactions
from ...destinations.kinds import kind_of
from ...destinations.network import known_target
from ...exceptions import Conflict
from ...models import Endpoint, EndpointState
from ..access import audit
from ..access.actor import VIEW_EVENT, WEBHOOKS_MANAGE, Actor, require, require_django
from ..access.audit import Check, locked
from ..access.quotas import checked_url, searching
from ..access.visible import require_reading, withheld_waiting
from ..deliveries.cancel import open_rows
from ..jobs.hasten import hasten
from . import authentication, fields
from .change import CLOSED_BREAKER, FRESH_HEALTH, change, change_state, renew
from .fields import Faults
from .formats import check_personal, with_formats
from .keys import check_receipts, schemes_of
from .lifecycle import UNPROVEN, URL_CHANGED, disable, enable, switch_on
from .owner import chosen_by, dead_letter_to, earlier_wait, keeps_earlier
from .pasted import trim_fields

EXPIRED = EndpointState.DisabledReason.EXPIRED
# The operator's choice in URL_CHANGE: nothing leaves for a new URL before a test has reached it.
DISABLES = "disable"


def retarget(
    actor: Actor, endpoint: Endpoint, state: EndpointState, target: Target, *, keep: bool, now: datetime
) -> dict[str, Any]:
    """Prepare a locked state row for another receiver; return what the audit says of it.

    Args:
        keep: whether the new URL shall have the open deliveries.

    Raises:
        Conflict: `deliveries_pending`, when there are some and it shall not.
    """
    alias = conf.current().DATABASE
    waiting = bool(open_rows(alias, endpoint.pk).values_list("pk")[:1])
    if waiting and not keep:
        raise Conflict(
            "deliveries to the current URL are still pending",
            code="deliveries_pending",
            fix="Wait for them to finish, or set retarget_pending: true to send them to the new URL.",
        )
    # Nor has anybody shown that it wants anything: it is unproven until it answers with a success.
    columns = {**FRESH_HEALTH, "latency_ms": None, "last_success_at": None, "tested_at": None}
    if conf.current().URL_CHANGE == DISABLES or conf.current().URL_PROOF != "none":
        columns |= _disabled(actor, endpoint, state, now)
    renew(actor, endpoint, state, columns, cause="url_changed", now=now)
    return {"old": _host(endpoint.url), "new": target.host, "retargeted": waiting}


def confirm(actor: Actor, endpoint: Endpoint, url: str, *, attempt: str) -> None:
    """Enable an endpoint that waits for its new URL to prove itself, when `url`, which has, is that URL.

    Raises NotFound when the endpoint was deleted meanwhile.
    """
    alias = conf.current().DATABASE
    waiting = EndpointState.objects.using(alias).filter(enabled=False, disabled_reason__in=UNPROVEN)
    if not waiting.filter(pk=endpoint.pk).exists():
        return
    with locked(actor, endpoint) as (fresh, state):
        if state.disabled_reason in UNPROVEN and fresh.url == url:
            switch_on(actor, fresh, state, attempt=attempt)
            hasten(actor, fresh)


def _disabled(actor: Actor, endpoint: Endpoint, state: EndpointState, now: datetime) -> dict[str, Any]:
    """Return the columns of the state; whatever disabled it before, only a test enables it now."""
    if state.enabled or state.disabled_reason != URL_CHANGED:
        audit.record(actor, "webhook.disabled", endpoint, details={"reason": URL_CHANGED.value}, now=now)
    return {"enabled": False, "disabled_reason": URL_CHANGED, "disabled_at": state.disabled_at or now}


def _host(url: str) -> str:
    return url.partition("://")[2].partition("/")[0].partition("?")[0].lower()


POLICY = frozenset({"policy", "policy_overrides"})
# At a host that many share, these say for whom an event is.
ADDRESSEE = frozenset(fields.SEALED)
COLUMNS = frozenset({*fields.PLAIN, *POLICY, *ADDRESSEE})
# What may let deliveries leave that wait now.
GATES = POLICY | {"max_in_flight", "rate_limit"}
DEAD_LETTERS = "dead_letter_to"
SWITCHES = frozenset({"enabled", "retarget_pending"})
FIELDS = COLUMNS | SWITCHES | {"url", DEAD_LETTERS}

Moved: TypeAlias = tuple[str, Target]

_ELSEWHERE = {
    "secret": "is changed by rotating it",
    "signing": "is changed by rotating the secret",
    "tenant_id": "cannot be changed; register another webhook",
    "partner_id": "cannot be changed; register another webhook",
    "environment": "cannot be changed; register another webhook",
}


def update_endpoint(
    actor: Actor, endpoint: Endpoint, changes: Mapping[str, Any], *, check: Check | None = None
) -> Endpoint:
    """Change the fields named in `changes`, by the names `register_endpoint` has, and `enabled`.

    `headers` replaces the whole list; an entry marked secret without a value keeps the value it has. Another
    host, named by a new `url`, never gets a value that is stored: each has to be given anew. It gets the open
    deliveries only when `retarget_pending` says so; with the setting URL_CHANGE `disable` a new URL also
    disables the endpoint until a test reaches it. Another `ordering` holds for events that are fanned out
    from now on. Another policy closes an open breaker.

    Args:
        check: called with the locked endpoint and state before anything changes; raises to prevent it.

    Raises:
        InvalidRequest: naming every field that is refused; also when there is none.
        Conflict: `deliveries_pending`, for a new URL while deliveries are open; for a partner also with
            `retarget_pending`, and for other headers, while events from before the tenant was its own wait.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:manage`; where somebody gets to read events by the change, also
            without what reading these takes.
        TooManyRequests: for a new URL or other headers, while too many such requests take long.
    """
    require(actor, WEBHOOKS_MANAGE)
    changes = trim_fields(changes)
    faults = Faults()
    _check_names(changes, faults)
    if changes.get("url", endpoint.url) != endpoint.url:
        require_django(actor, {VIEW_EVENT})  # as below, before the look-up tells which names there are
    # The look-up of the host may take seconds, so it comes before the locks.
    target = faults.check(checked_url, actor, changes["url"]) if "url" in changes else None
    faults.check(authentication.check_token_url, actor, changes.get(authentication.NAME))
    # So does this; what has left the events since is judged by them, as they were.
    is_other = _is_other_place(endpoint, changes)
    sent, has_earlier = set[str](), False
    if is_other:
        with searching(actor, ""):  # very many may wait there
            sent, has_earlier = _waiting(actor, endpoint)
    with locked(actor, endpoint, check) as (fresh, state):
        moved, keep = _moved(fresh, changes, target), bool(changes.get("retarget_pending"))
        if moved is not None and _is_elsewhere(fresh, moved[1]):
            fields.check_given_anew(changes, fresh.headers, faults)
            faults.check(authentication.check_given_anew, changes, fresh.authentication)
        columns = _columns(fresh, changes, faults)
        _check_together(fresh, columns, moved[0] if moved else fresh.url, faults)
        columns = {
            name: value
            for name, value in columns.items()
            if value != getattr(fresh, name) or name in fresh.misshapen
        }
        if moved is not None or columns.keys() & ADDRESSEE:
            if not is_other:  # somebody else has changed it since it was read
                sent, has_earlier = _waiting(actor, fresh)
            require_reading(actor, {*sent, *fresh.events, *columns.get("events", ())})
            if has_earlier:
                raise earlier_wait()
        elif gained := _gained(fresh, columns):
            require_reading(actor, gained)
        _apply(actor, fresh, state, columns, target=moved, keep=keep)
        is_renewed = "expires_at" in columns and state.disabled_reason == EXPIRED
        if "enabled" in changes or is_renewed:
            fresh = enable(actor, fresh) if changes.get("enabled", is_renewed) else disable(actor, fresh)
        if moved is not None:
            # What the old URL refused says nothing of the new one.
            hasten(actor, fresh)
    return fresh


def _columns(endpoint: Endpoint, changes: Mapping[str, Any], faults: Faults) -> dict[str, Any]:
    """Return the columns that are asked for. Raises InvalidRequest."""
    columns = fields.columns(changes, endpoint, faults)
    if DEAD_LETTERS in changes:
        columns[DEAD_LETTERS] = faults.check(dead_letter_to, endpoint, changes[DEAD_LETTERS])
    faults.finish()
    return columns


def _check_together(endpoint: Endpoint, columns: Mapping[str, Any], url: str, faults: Faults) -> None:
    """Refuse what is allowed by itself, but not with the rest of the endpoint."""
    faults.check(authentication.check_fits, url, columns.get(authentication.NAME, endpoint.authentication))
    faults.check(check_personal, columns, endpoint)
    if columns.get("receipts"):
        faults.check(partial(check_receipts, wanted=True), schemes_of(endpoint.secrets.all()))
    faults.finish()


def _is_other_place(endpoint: Endpoint, changes: Mapping[str, Any]) -> bool:
    """Whether events would go to somebody else."""
    headers, access = changes.get("headers", endpoint.headers), endpoint.authentication
    is_same = headers in (endpoint.headers, fields.readable(endpoint.headers))
    is_same = is_same and changes.get(authentication.NAME, access) in (
        access,
        authentication.readable(access),
    )
    return changes.get("url", endpoint.url) != endpoint.url or not is_same


def _waiting(actor: Actor, endpoint: Endpoint) -> tuple[set[str], bool]:
    """Return the types of what is sent to the endpoint, and whether events from before its partner wait."""
    return {*endpoint.events, *withheld_waiting(actor, endpoint)}, keeps_earlier(actor, endpoint)


def _moved(endpoint: Endpoint, changes: Mapping[str, Any], target: Target | None) -> Moved | None:
    is_new = target is not None and changes["url"] != endpoint.url
    return (changes["url"], target) if is_new and target else None


def _is_elsewhere(endpoint: Endpoint, target: Target) -> bool:
    before = known_target(endpoint.url)
    return before is None or before.origin != target.origin


def _gained(before: Endpoint, columns: Mapping[str, Any]) -> Collection[str]:
    """Return the patterns of events that the endpoint gets after the change and did not before."""
    events = columns.get("events", before.events)
    if columns.keys() & {"payload_mode", "fields", "acknowledged_fields"} or columns.get(DEAD_LETTERS):
        return events  # type: ignore[no-any-return]
    known, asked = before.identity_ids, columns.get("identity_ids", before.identity_ids)
    if known is not None and (asked is None or not set(asked) <= set(known)):
        return events  # type: ignore[no-any-return]
    return wider(before.events, events)


def _apply(
    actor: Actor,
    endpoint: Endpoint,
    state: EndpointState,
    columns: dict[str, Any],
    *,
    target: Moved | None,
    keep: bool,
) -> None:
    alias = conf.current().DATABASE
    now = transactions.db_now(alias)
    details = _details(columns)
    if columns.keys() & POLICY and state.breaker != EndpointState.Breaker.CLOSED:
        renew(actor, endpoint, state, CLOSED_BREAKER, cause="policy_changed", now=now)
    if columns.keys() & GATES:
        change_state(alias, state, {})
    chooser = chosen_by(actor, endpoint.tenant_id)
    if chooser is not None and (target is not None or columns.keys() & ADDRESSEE):
        # No later change of others takes that back: the partner may still know a header or the secret.
        columns["chosen_by_partner"] = chooser
    if target is not None:
        columns["url"], where = target
        columns["kind"] = kind_of(columns["url"])
        details["host"] = retarget(actor, endpoint, state, where, keep=keep, now=now)
    if columns:
        change(alias, endpoint, now, with_formats(columns, endpoint, since=now.timestamp()))
        audit.record(actor, "webhook.updated", endpoint, details=details, now=now)


def _check_names(changes: Mapping[str, Any], faults: Faults) -> None:
    for name in changes.keys() - FIELDS:
        faults.add(str(name), _ELSEWHERE.get(name, "is not a webhook field"))
    for name in changes.keys() & SWITCHES:
        if not isinstance(changes[name], bool):
            faults.add(name, "must be true or false")
    if not changes.keys() - {"retarget_pending"}:
        faults.add("", "must name at least one field to change")


def _details(columns: Mapping[str, Any]) -> dict[str, Any]:
    """Say which fields change, with their new values where these are no secret and no free text."""
    hidden = {*ADDRESSEE, "description", "identity_ids"}
    shown = {name: columns[name] for name in columns.keys() - hidden}
    if "headers" in columns:
        shown["headers"] = fields.names(columns["headers"])
    if columns.get("expires_at"):
        shown["expires_at"] = timestamp(columns["expires_at"])
    return {"fields": sorted(columns), **shown}
