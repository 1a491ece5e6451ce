"""What operators do with subscriptions: create, change, pause and delete them."""

from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from django.db import transaction
from django.db.models import QuerySet

from .. import conf
from ..actions.access import audit
from ..actions.access.actor import WEBHOOKS_MANAGE, Actor, require, require_django
from ..actions.access.loops import check_not_written
from ..actions.access.visible import not_found
from ..actions.endpoints.authentication import authentication
from ..actions.endpoints.fields import ENVIRONMENTS, Faults
from ..core import faults as rules
from ..core.faults import Fault
from ..core.ids import parse_id
from ..core.matching import EVENT_TYPE, OWN
from ..db import transactions
from ..exceptions import PermissionDenied
from ..ids import new_id
from ..models import TopicSubscription
from .base import EARLIEST, LATEST
from .kinds import check_topic

MAX_TYPE, MAX_TENANT, MAX_ATTRIBUTE = 128, 128, 20
CHANGEABLE: Final = frozenset({"event_type", "tenant_id", "tenant_attribute", "authentication", "enabled"})


def visible_subscriptions(actor: Actor) -> QuerySet[TopicSubscription]:
    """Return all subscriptions, but for those of the other environment; only the platform sees any."""
    rows = TopicSubscription.objects.using(conf.current().DATABASE)
    if actor.scope != "platform":
        return rows.none()
    return rows.all() if actor.environment is None else rows.filter(environment=actor.environment)


def get_subscription(actor: Actor, public_id: str) -> TopicSubscription:
    """Return one. Raises NotFound (`subscription_not_found`)."""
    rows = visible_subscriptions(actor)
    found = rows.filter(public_id=public_id).first() if parse_id("sub", public_id) is not None else None
    if found is None:
        raise not_found("subscription_not_found")
    return found


def create_subscription(
    actor: Actor,
    *,
    url: str,
    start: str = LATEST,
    event_type: str | None = None,
    tenant_id: str | None = None,
    tenant_attribute: str | None = None,
    environment: str | None = None,
    authentication: Mapping[str, Any] | None = None,
    enabled: bool = True,
) -> TopicSubscription:
    """Have the records of a topic become events.

    Args:
        url: the topic, as webhooks that send to one have it: `rediss://redis.example.com/orders`.
        start: `earliest`: with the oldest record that there is; `latest`: with those that come from now on.
        event_type: of records that are no CloudEvents; None: these are refused.
        tenant_id: whose all of the events are.
        tenant_attribute: the attribute of each CloudEvent that says whose it is, instead.
        environment: the actor's own, else `live`.
        authentication: `login`, `client_certificate` and `ca_certificates`, as webhooks have them.

    Raises:
        InvalidRequest: naming every field that is refused.
        PermissionDenied: the actor is not the platform's, or lacks `webhooks:manage`.
    """
    _require(actor)
    subscription = TopicSubscription(public_id=new_id("sub"), url=url, start=start)
    given = {
        "event_type": event_type,
        "tenant_id": tenant_id,
        "tenant_attribute": tenant_attribute,
        "authentication": authentication,
        "enabled": enabled,
    }
    faults = Faults()
    faults.check(rules.choice, "from", start, (EARLIEST, LATEST))
    subscription.environment = faults.check(_environment, actor, environment) or ""
    _change(subscription, given, faults)
    faults.check(check_topic, url, start)
    faults.check(check_not_written, url)
    faults.finish()
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        now = transactions.db_now(alias)
        subscription.created_at = subscription.updated_at = subscription.next_at = now
        subscription.save(using=alias, force_insert=True)
        details = {"host": urlsplit(url).hostname, "from": start, "environment": subscription.environment}
        audit.record(actor, "subscription.created", subscription, details=details, now=now)
    return subscription


def update_subscription(
    actor: Actor, subscription: TopicSubscription, changes: Mapping[str, Any]
) -> TopicSubscription:
    """Change the fields named in `changes`, by the names `create_subscription` has.

    `enabled: false` pauses it: the topic keeps its records. Whoever reads it stops, and begins anew with the
    changes. Raises as `create_subscription` does, and NotFound when it was deleted meanwhile.
    """
    _require(actor)
    faults = Faults()
    for name in changes.keys() - CHANGEABLE:
        faults.add(str(name), "cannot be changed; create another subscription")
    if not changes:
        faults.add("", "must name at least one field to change")
    faults.finish()
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        rows = visible_subscriptions(actor).select_for_update(no_key=True)
        fresh = rows.filter(pk=subscription.pk).first()
        if fresh is None:
            raise not_found("subscription_not_found")
        _change(fresh, changes, faults)
        faults.finish()
        now = transactions.db_now(alias)
        fresh.updated_at = fresh.next_at = now
        fresh.claim, fresh.error = None, ""
        fresh.save(using=alias)
        shown = {name: changes[name] for name in sorted(changes.keys() - {"authentication"})}
        details = {"fields": sorted(changes), **shown}
        audit.record(actor, "subscription.updated", fresh, details=details, now=now)
    return fresh


def pause(actor: Actor, subscription: TopicSubscription) -> None:
    """Read no more for now. Raises as `update_subscription` does."""
    update_subscription(actor, subscription, {"enabled": False})


def resume(actor: Actor, subscription: TopicSubscription) -> None:
    """Read on where it was paused. Raises as `update_subscription` does."""
    update_subscription(actor, subscription, {"enabled": True})


def delete_subscription(actor: Actor, subscription: TopicSubscription) -> None:
    """Read no more, and forget what was refused; events stay, and so does the topic.

    Raises NotFound when it was deleted already, and PermissionDenied as `create_subscription` does.
    """
    _require(actor)
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        rows = visible_subscriptions(actor).select_for_update()
        fresh = rows.filter(pk=subscription.pk).first()
        if fresh is None:
            raise not_found("subscription_not_found")
        audit.record(actor, "subscription.deleted", fresh)
        fresh.delete(using=alias)
        if fresh.owner:  # A subscription that was never read has no consumer on the broker.
            from .reading import remove_from_broker

            transaction.on_commit(lambda: remove_from_broker(fresh), using=alias)


def _change(subscription: TopicSubscription, given: Mapping[str, Any], faults: Faults) -> None:
    """Check values, and set them."""
    checks = {
        "event_type": _event_type,
        "tenant_id": _tenant_id,
        "tenant_attribute": _tenant_attribute,
        "enabled": _enabled,
    }
    for name in given.keys() & checks.keys():
        setattr(subscription, name, faults.check(checks[name], given[name]))
    if "authentication" in given:
        subscription.authentication = faults.check(_authentication, subscription, given["authentication"])
    if subscription.tenant_id and subscription.tenant_attribute:
        faults.add("tenant_attribute", "must be null where there is a tenant_id")


def _environment(actor: Actor, given: str | None) -> str:
    if given is None:
        return actor.environment or "live"
    rules.choice("environment", given, ENVIRONMENTS)
    if actor.environment not in (None, given):
        raise Fault("environment", f"must be {actor.environment}, like the key's")
    return given


def _event_type(given: object) -> str | None:
    if given is None:
        return None
    if not isinstance(given, str) or len(given) > MAX_TYPE or not EVENT_TYPE.fullmatch(given):
        raise Fault("event_type", "must be an event type such as order.created")
    if given.startswith(OWN):
        raise Fault("event_type", "must not begin with webhook., as the sender's own events do")
    return given


def _tenant_id(given: object) -> str | None:
    if given is not None and not (isinstance(given, str) and 0 < len(given) <= MAX_TENANT):
        raise Fault("tenant_id", f"must be text of 1 to {MAX_TENANT} characters")
    return given


def _tenant_attribute(given: object) -> str | None:
    if given is None:
        return None
    if not isinstance(given, str) or len(given) > MAX_ATTRIBUTE or not (given.isascii() and given.isalnum()):
        raise Fault("tenant_attribute", "must be the name of an attribute, such as tenantid")
    return given.lower()


def _enabled(given: object) -> bool:
    if not isinstance(given, bool):
        raise Fault("enabled", "must be true or false")
    return given


def _authentication(subscription: TopicSubscription, given: object) -> dict[str, Any] | None:
    found = authentication(subscription.public_id, given, subscription.authentication)
    if found and "oauth" in found:
        raise Fault("authentication/oauth", "is for webhooks; brokers take a login")
    return found


def _require(actor: Actor) -> None:
    require(actor, WEBHOOKS_MANAGE)
    require_django(actor, {"change_endpoint"})
    if actor.scope != "platform":
        raise PermissionDenied("only the platform may read topics", fix="Use a key of the scope platform.")
