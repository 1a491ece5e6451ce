"""Pipeline step 3: send the claimed deliveries, outside any transaction."""

import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from json import loads

from ...conf import InvalidSetting, current
from ...core.extensions import ExtensionError
from ...core.formats import Content, FormatOptions, add_attributes
from ...core.formats.traits import get_traits
from ...core.ids import format_id
from ...core.matching.ownership import belongs_to_owner, may_receive
from ...core.signing import SigningError
from ...core.states import AttemptResult
from ...destinations import https, signing
from ...destinations.base import Message, SentRequest, Steps, run_steps
from ...destinations.config import ConfigVersion, EndpointConfig
from ...destinations.lookups import CredentialError
from ...destinations.references import resolve_config
from ...net.request import Request
from ...runtime.cache import ExpiringCache
from ..reporting import tracing
from ..scheduling.admission import EndpointSnapshot
from ..work import MAX_GROUP_SECONDS, ClaimedDelivery, Lease, Payload, SendResult, get_retention_deadline

logger = logging.getLogger("webhooks_app.pipeline")

# A request starts only if the lease has this much time left in addition to the request's timeout.
SPARE_SECONDS = 2.0
CONFIG_TTL_SECONDS = 60.0


def post(request: Request) -> AttemptResult:
    """Send a request and block until the response arrives."""
    return https.transport().post(request)


def send_delivery(
    lease: Lease,
    delivery: ClaimedDelivery,
    config: EndpointConfig | None,
    payload: Payload | None,
    *,
    stopping: bool = False,
) -> Steps[SendResult]:
    """Send one claimed delivery. A failed request is returned as a result.

    The delivery is released without an attempt in any of these cases:

    - The process is stopping.
    - The lease could expire during the request.
    - The body is temporarily unavailable (`payload` is None), or was dropped to save memory (`is_deferred`).
    """
    started = time.monotonic()
    if stopping or not can_send(lease, delivery, payload, started):
        return SendResult(delivery, payload, None, lease.now(started))
    prepared = prepare_message(lease, delivery, config, payload, started=started)
    if isinstance(prepared, SentRequest):
        return SendResult(delivery, payload, prepared, lease.now(started))
    if current().TRACING:
        sent = yield from tracing.exchange(prepared.config, prepared.message, prepared.payload)
    else:
        sent = yield from https.exchange(prepared.config, prepared.message)
    return SendResult(delivery, payload, sent, lease.now(time.monotonic()))


def should_continue(send_result: SendResult, sent_at: float) -> bool:
    """Return whether to send the next delivery of a group that started at the monotonic time `sent_at`."""
    in_time = time.monotonic() - sent_at < MAX_GROUP_SECONDS
    return in_time and send_result.sent is not None and send_result.sent.result.ok


def get_start_deadline(lease: Lease, endpoint_id: int, started: float) -> float:
    """Return the last monotonic time at which a request can start and still end within the lease."""
    needed_seconds = lease.endpoints[endpoint_id].policy.total_timeout + SPARE_SECONDS
    return started + lease.seconds_left(started) - needed_seconds


def can_send(lease: Lease, delivery: ClaimedDelivery, payload: Payload | None, started: float) -> bool:
    """Return whether the body is loaded and the lease outlasts the request's timeout."""
    needed_seconds = lease.endpoints[delivery.endpoint_id].policy.total_timeout + SPARE_SECONDS
    return payload is not None and not payload.is_deferred and lease.seconds_left(started) > needed_seconds


@dataclass(slots=True)
class PreparedMessage:
    """A message that is ready to send."""

    config: EndpointConfig
    message: Message
    payload: Payload


def prepare_message(
    lease: Lease,
    delivery: ClaimedDelivery,
    config: EndpointConfig | None,
    payload: Payload | None,
    *,
    started: float,
) -> PreparedMessage | SentRequest:
    """Return the message to send, or the result for a delivery that must not be sent."""
    now, endpoint = lease.seconds(started), lease.endpoints[delivery.endpoint_id]
    if endpoint.partner_changed:
        return SentRequest(AttemptResult(error="endpoint_disabled"))
    if payload is None or payload.body is None:
        return SentRequest(AttemptResult(error="event_unavailable"))
    is_allowed = delivery.is_ping or _check_owner(endpoint, payload)
    if not is_allowed or now >= get_retention_deadline(delivery, endpoint, payload):
        return SentRequest(AttemptResult(error="event_unavailable"))
    if config is None:
        return SentRequest(AttemptResult(error="endpoint_deleted"))
    options = config.format_options_at(now if delivery.is_ping else delivery.created)
    content = render_payload(delivery, payload, options)
    if isinstance(content, AttemptResult):
        return SentRequest(content)
    traits = get_traits(options.format)
    message = Message(
        event_id=traits.get_message_id(payload.event_id, payload.type, config.public_id),
        event_type=payload.type,
        content=content,
        attempt_id=format_id("att", lease.attempt_id(delivery)),
        number=delivery.number,
        timestamp=int(now),
        key=_get_ordering_key(delivery, config, payload),
        is_ordered=delivery.lane is not None,
    )
    if delivery.trigger == "manual":  # The broker must not discard a manual attempt as a duplicate.
        message.unique = f"{message.event_id}/{message.attempt_id}"
    # A replay gets a new deduplication ID, which its retries share.
    elif delivery.started > delivery.created:
        message.unique = f"{message.event_id}/{delivery.started:.3f}"
    return PreparedMessage(config, message, payload)


def _check_owner(endpoint: EndpointSnapshot, payload: Payload) -> bool:
    """Return whether the endpoint may receive the event. Another owner's event is logged as an error."""
    is_about_endpoint = payload.about_endpoint_id == endpoint.endpoint_id
    if may_receive(endpoint, payload, is_about_endpoint=is_about_endpoint):
        return True
    if not belongs_to_owner(endpoint, payload, is_about_endpoint=is_about_endpoint):
        logger.error(
            "Event %s was not sent to endpoint %s, because it belongs to another tenant or partner. "
            "If the database was copied or restored, run webhooks_doctor.",
            *(payload.event_id, endpoint.public_id),
        )
    return False


def render_payload(
    delivery: ClaimedDelivery, payload: Payload, options: FormatOptions
) -> Content | AttemptResult:
    """Return the event in the endpoint's format, or the result to record if that fails."""
    try:
        content = payload.content(options)
        if delivery.dead_letter is None:
            return content
        return add_attributes(content, loads(delivery.dead_letter))
    except ExtensionError as error:
        return error.result
    except ValueError:  # Only a manual edit of the row can produce an invalid body.
        return AttemptResult(error="event_unavailable")
    except InvalidSetting:
        raise
    except Exception as error:  # A built-in format failed. The message could contain the event's data.
        logger.error("Internal error while rendering an event: %s", type(error).__name__)
        return ExtensionError("body_format").result


def can_render(
    lease: Lease, delivery: ClaimedDelivery, config: EndpointConfig, payload: Payload | None, *, sign: bool
) -> bool:
    """Return whether the delivery's body can be built, and with `sign` its signature. Nothing is sent."""
    prepared = prepare_message(lease, delivery, config, payload, started=time.monotonic())
    if isinstance(prepared, SentRequest):
        return False
    if sign:
        try:
            resolved = run_steps(resolve_config(config, prepared.message.timestamp), post)
            signing.sign_message(resolved, prepared.message)
        except CredentialError, ExtensionError, SigningError:
            return False
    return True


def _get_ordering_key(delivery: ClaimedDelivery, config: EndpointConfig, payload: Payload) -> str:
    """Return the broker's ordering key: the subject, the ordering group, or the endpoint ID for FIFO."""
    if delivery.lane is None:
        return payload.subject or ""
    return delivery.lane or config.public_id


def build_unsent_result(lease: Lease, delivery: ClaimedDelivery, payload: Payload | None) -> SendResult:
    """Return the result for a delivery that is released without an attempt."""
    return SendResult(delivery, payload, None, lease.now(time.monotonic()))


def build_lost_result(lease: Lease, delivery: ClaimedDelivery, payload: Payload | None) -> SendResult:
    """Return a `worker_lost` result, for a delivery that crashed workers or caused an internal error."""
    return SendResult(delivery, payload, SentRequest(AttemptResult(error="worker_lost")), lease.claimed_at)


class ConfigCache:
    """A cache of endpoint configurations.

    Entries expire after a minute, because they hold decrypted secrets that should not stay in memory.
    """

    def __init__(self, size: int = 4096) -> None:
        self._cache: ExpiringCache[int, EndpointConfig] = ExpiringCache(max_entries=size)

    def load(
        self,
        versions: Mapping[int, ConfigVersion],
        fetch: Callable[[list[int]], Mapping[int, EndpointConfig]],
    ) -> dict[int, EndpointConfig]:
        """Return the configurations of endpoints, given their current versions by ID.

        `fetch` is called with the IDs of those that are missing, expired or outdated. An endpoint is omitted
        if it no longer exists, even if another one has its ID after a failover.
        """
        self.evict_expired()
        configs = {}
        for endpoint_id, version in versions.items():
            cached = self._cache.get(endpoint_id)
            if cached is not None and cached.version == version:
                configs[endpoint_id] = cached
        if missing_ids := [endpoint_id for endpoint_id in versions if endpoint_id not in configs]:
            for endpoint_id, config in fetch(missing_ids).items():
                if config.public_id == versions[endpoint_id].public_id:
                    configs[endpoint_id] = config
                    self._cache.set(endpoint_id, config, CONFIG_TTL_SECONDS)
        return configs

    def evict_expired(self) -> None:
        """Remove the expired configurations from memory."""
        self._cache.evict_expired()
