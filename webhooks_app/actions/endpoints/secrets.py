"""Renew the keys of a webhook: new ones sign at once, the older ones sign along until the overlap ends."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from django.db import transaction
from django.db.models import F, Q

from ... import conf
from ...core.faults import Fault
from ...core.sealing import VERSION, SealingError
from ...core.signing import key_kinds
from ...db import transactions
from ...destinations import sealing
from ...exceptions import Conflict
from ...models import Endpoint, EndpointSecret, TopicSubscription
from ..access import audit
from ..access.actor import WEBHOOKS_SECRETS, Actor, operator, require
from ..access.audit import locked
from ..access.visible import require_reading
from . import advice, authentication, keys
from .change import change
from .fields import Faults, is_kept_secret, sealed
from .owner import chosen_by, earlier_wait, keeps_earlier

MAX_OVERLAP_HOURS = 168
# Every key adds a signature to each request.
MAX_KEYS = 10


@dataclass(frozen=True, slots=True)
class Rotated:
    """The new keys, when the previous ones end (None: they have ended), and what may be a slip."""

    keys: keys.NewKeys
    previous_expires_at: datetime | None
    warnings: tuple[str, ...] = ()

    @property
    def secret(self) -> str:
        """The new secret, which can never be read again; empty if the receiver needs none."""
        return self.keys.secret or ""


def rotate_secret(
    actor: Actor,
    endpoint: Endpoint,
    *,
    overlap_hours: int = 24,
    secret: str | None = None,
    signing: Sequence[str] | None = None,
) -> Rotated:
    """Give the endpoint new keys; every older one ends after `overlap_hours` at the latest.

    Args:
        overlap_hours: 0 to 168; 0 destroys the older keys at once, for a secret that leaked.
        secret: an existing `whsec_…` or `whsk_…` to take over; made when left out.
        signing: the schemes to sign by from now on; the present ones when left out.

    Raises:
        InvalidRequest: overlap, secret or schemes are refused.
        Conflict: `too_many_secrets`, because more than ten keys would sign; `deliveries_pending`, for a
            partner, while events from before the tenant was its own wait; `conflict`, because somebody
            changed the schemes at this moment.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:secrets`, or what reading the endpoint's events takes.
    """
    require(actor, WEBHOOKS_SECRETS)
    faults = Faults()
    faults.check(_overlap, overlap_hours)
    asked = None if signing is None else faults.check(keys.signing, signing)
    own = faults.check(keys.given_key, secret)
    faults.finish()
    has_earlier = keeps_earlier(actor, endpoint)
    alias = conf.current().DATABASE
    schemes = asked or _schemes(alias, endpoint)
    faults.check(keys.check_fits, own, schemes)
    faults.finish()
    made = keys.make_keys(endpoint.public_id, schemes, own)  # before the lock: a key service may take seconds
    with locked(actor, endpoint) as (fresh, _):
        require_reading(actor, fresh.events)
        if has_earlier:
            raise earlier_wait()
        if asked is None and _schemes(alias, fresh) != schemes:
            raise Conflict("another request changed the webhook's signing schemes", fix="Retry the request.")
        faults.check(partial(keys.check_receipts, wanted=fresh.receipts), schemes)
        faults.finish()
        now = transactions.db_now(alias)
        until = now + timedelta(hours=overlap_hours)
        last = _end_older(alias, fresh, now=now, until=until, new=len(key_kinds(schemes)))
        new = keys.add_keys(fresh, schemes, made, after=last, now=now)
        # Whoever knows the secret can speak to the receiver in our name: a partner, for as long as it is one.
        chooser = chosen_by(actor, fresh.tenant_id)
        change(alias, fresh, now, None if chooser is None else {"chosen_by_partner": chooser})
        details = {"version": last + 1, "overlap_hours": overlap_hours, "signing": schemes}
        audit.record(actor, "webhook.secret_rotated", fresh, details=details, now=now)
    return Rotated(new, until if until > now else None, tuple(advice.about_secret(own)))


def _schemes(alias: str, endpoint: Endpoint) -> tuple[str, ...]:
    """Return the schemes that an endpoint signs by."""
    return keys.schemes_of(EndpointSecret.objects.using(alias).filter(endpoint=endpoint)) or ("v1",)


def _overlap(hours: object) -> None:
    if isinstance(hours, bool) or not isinstance(hours, int) or not 0 <= hours <= MAX_OVERLAP_HOURS:
        raise Fault("overlap_hours", f"must be a whole number from 0 to {MAX_OVERLAP_HOURS}")


def _end_older(alias: str, endpoint: Endpoint, *, now: datetime, until: datetime, new: int) -> int:
    """Let the existing keys end at `until`, destroy those that are over; return the last version.

    Raises Conflict when there would be too many with `new` ones.
    """
    rows = EndpointSecret.objects.using(alias).filter(endpoint=endpoint)
    last = rows.order_by("-version").values_list("version", flat=True).first() or 0
    rows.exclude(expires_at__lt=until).update(expires_at=until)
    rows.filter(expires_at__lte=now).delete()
    if rows.count() + new > MAX_KEYS:
        raise Conflict(
            f"a webhook can have at most {MAX_KEYS} active secrets",
            code="too_many_secrets",
            fix="Wait for an overlap to end, or rotate with overlap_hours 0 to delete all older secrets.",
        )
    return last


@dataclass(frozen=True, slots=True)
class Resealed:
    """Values moved to the first key, values still under another or none, and those that do not open.

    A value is one signing secret, or all other secrets of one endpoint.
    """

    done: int
    remaining: int
    failed: int


def reseal(*, limit: int | None = None) -> Resealed:
    """Seal with the first master key what another one sealed, or none.

    Each value has a transaction of its own and is changed only if nobody changed it meanwhile; so it may run
    beside everything else, be stopped, and run again.

    Args:
        limit: at most so many values; None = all.

    Raises:
        ConfigurationError: MASTER_KEYS is empty.
    """
    alias, kid = conf.current().DATABASE, sealing.sealing_keyring().kid
    done = failed = 0
    for move in _outdated(alias, kid):
        if limit is not None and done >= limit:
            break
        try:
            done += move()
        except SealingError:
            failed += 1
    if done:
        details = {"done": done, "failed": failed, "kid": kid}
        audit.record(operator("system", "reseal"), "secrets.resealed", details=details)
    return Resealed(done, sum(1 for _ in _outdated(alias, kid)), failed)


def _outdated(alias: str, kid: str) -> Iterator[Callable[[], bool]]:
    """Yield, for each value under another key or none, the function that moves it."""
    current = f"{VERSION}.{kid}."
    secrets = EndpointSecret.objects.using(alias).exclude(sealed__startswith=current).order_by("pk")
    for pk in list(secrets.values_list("pk", flat=True)):
        yield partial(_reseal_secret, alias, pk)
    has_more = ~Q(headers=[]) | Q(authentication__isnull=False)
    endpoints = Endpoint.objects.using(alias).filter(has_more).order_by("pk")
    for pk, headers, access in list(endpoints.values_list("pk", "headers", "authentication")):
        if any(_is_outdated(each, current) for each in (*headers, *_sealed_parts(access))):
            yield partial(_reseal_endpoint, alias, pk, current)
    topics = TopicSubscription.objects.using(alias).filter(authentication__isnull=False).order_by("pk")
    for pk, access in list(topics.values_list("pk", "authentication")):
        if any(_is_outdated(each, current) for each in _sealed_parts(access)):
            yield partial(_reseal_topic, alias, pk)


def _sealed_parts(access: Mapping[str, Any] | None) -> list[dict[str, Any]]:
    return [access[part] for part in sealing.CREDENTIALS if part in access] if access else []


def _is_outdated(header: dict[str, Any], current: str) -> bool:
    if "sealed" in header:
        return not header["sealed"].startswith(current)
    return "value" in header and is_kept_secret(header)


def _reseal_secret(alias: str, pk: int) -> bool:
    row = EndpointSecret.objects.using(alias).select_related("endpoint").filter(pk=pk).first()
    if row is None:
        return False
    public_id = row.endpoint.public_id
    secret = sealing.open_secret(public_id, row.version, row.sealed)
    with transaction.atomic(using=alias):
        _bump(alias, row.endpoint_id)
        same = EndpointSecret.objects.using(alias).filter(pk=pk, sealed=row.sealed)
        return bool(same.update(sealed=sealing.seal_secret(public_id, row.version, secret)))


def _reseal_endpoint(alias: str, pk: int, current: str) -> bool:
    with transaction.atomic(using=alias):
        row = Endpoint.objects.using(alias).select_for_update(no_key=True).filter(pk=pk).first()
        if row is None:
            return False
        headers = [_moved(row.public_id, header, current) for header in row.headers]
        access = authentication.resealed(row.public_id, row.authentication)
        _bump(alias, pk)
        return bool(
            Endpoint.objects.using(alias).filter(pk=pk).update(headers=headers, authentication=access)
        )


def _reseal_topic(alias: str, pk: int) -> bool:
    with transaction.atomic(using=alias):
        rows = TopicSubscription.objects.using(alias).filter(pk=pk)
        row = rows.select_for_update(no_key=True).first()
        if row is None:
            return False
        access = authentication.resealed(row.public_id, row.authentication)
        return bool(rows.update(authentication=access))


def _moved(public_id: str, header: dict[str, Any], current: str) -> dict[str, Any]:
    if not _is_outdated(header, current):
        return header
    name = header["name"]
    value = sealing.open_header(public_id, name, header["sealed"]) if "sealed" in header else header["value"]
    return sealed(public_id, name, value)


def _bump(alias: str, endpoint_id: int) -> None:
    """Make every process read the endpoint anew before the old key is taken away."""
    Endpoint.objects.using(alias).filter(pk=endpoint_id).update(revision=F("revision") + 1)
