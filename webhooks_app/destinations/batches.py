"""Sign events, send them in batches, and return a result for each event."""

import hashlib
import logging
import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from time import monotonic
from urllib.parse import unquote

from ..core.addresses.ssrf import Refused
from ..core.errors.causes import UNEXPECTED_RESPONSE_DETAIL
from ..core.extensions import ExtensionError
from ..core.http import headers as header_names
from ..core.retries.interruptions import discount_interruption
from ..core.signing import SigningError
from ..core.states import AttemptResult
from ..core.validation import InvalidValue
from ..exceptions import OutOfResources
from ..net.guard import validate_url
from ..net.local_faults import reject_green_sockets
from ..net.responses import Failure, classify_network_error, raise_local_fault
from ..net.sockets import Budget
from ..net.streams import build_budget
from ..scrubbing import unrecorded
from . import arrays, https, signing, stored_signatures
from .base import BlockingCall, Message, SentRequest, Steps, run_steps
from .broker import Broker, Place, Record, parse_path_and_query, refused
from .config import EndpointConfig
from .kinds import get_broker
from .lookups import CredentialError
from .network import get_url_options
from .references import resolve_config

logger = logging.getLogger("webhooks_app.destinations")


def build_place(config: EndpointConfig, broker: Broker) -> Place:
    """Return the broker address and credentials of an endpoint.

    Raises Refused or InvalidValue for a bad URL.
    """
    options = get_url_options(config.url)
    target = validate_url(config.url, options)
    path, query = parse_path_and_query(target, broker.options)
    return Place(
        name=f"{config.public_id}:{config.revision}",
        target=target,
        path=path,
        options=query,
        login=config.login,
        certificates=config.certificates,
        owner=config.owner,
        connect_timeout=config.policy.connect_timeout,
        net=options,
    )


def send(config: EndpointConfig, message: Message) -> SentRequest:
    """Send one message to an HTTP or broker endpoint and wait for the result."""
    if config.batch is None and get_broker(config.url) is None:
        return https.send(config, message)
    (sent,) = run_steps(exchange(config, [message]), https.transport().post)
    return sent or SentRequest(AttemptResult(error="unavailable"))


def exchange(
    config: EndpointConfig,
    messages: Sequence[Message],
    *,
    start_deadline: float = math.inf,
    in_order: bool = False,
) -> Steps[list[SentRequest | None]]:
    """Send messages to an endpoint in batches, and return a result for each message.

    All batches share the endpoint's request timeout. No batch starts after half of that timeout has elapsed,
    because a late batch might fail merely for lack of time. The result of an unsent message is None.

    Args:
        start_deadline: A `time.monotonic()` deadline. OutOfResources is raised if no thread is free by then.
        in_order: Whether to stop after a batch that contains a failure.
    """
    if config.batch is not None:
        return (yield from arrays.exchange(config, messages))
    return (yield from _exchange_with_broker(config, messages, start_deadline, in_order=in_order))


def _exchange_with_broker(
    config: EndpointConfig, messages: Sequence[Message], start_deadline: float, *, in_order: bool
) -> Steps[list[SentRequest | None]]:
    if config.error_code:
        return [SentRequest(AttemptResult(error=config.error_code)) for _ in messages]
    broker = get_broker(config.url)
    try:
        if broker is None:
            raise InvalidValue("url", "its destination type is no longer in DESTINATIONS")
        config = yield from resolve_config(config, messages[0].timestamp if messages else 0)
        place = build_place(config, broker)
        records = yield from _build_records(config, messages)
    except ExtensionError as error:
        return [SentRequest(error.result), *(None for _ in messages[1:])]
    except CredentialError as error:
        return [SentRequest(error.result) for _ in messages]
    except (SigningError, Refused, InvalidValue) as error:
        return [SentRequest(_convert_error_to_result(error)) for _ in messages]
    results, seconds_left = list[AttemptResult](), config.policy.total_timeout
    for batch in _split_into_batches(broker, records):
        if seconds_left < config.policy.total_timeout / 2 or (
            in_order and not all(result.ok for result in results)
        ):
            break
        work = partial(_send_batch, broker, place, batch, seconds=seconds_left, start_deadline=start_deadline)
        try:
            batch_results: list[AttemptResult] = yield BlockingCall(config.owner, work)
        except OutOfResources:
            if not results:
                raise
            break  # The earlier results must be recorded, or those events would be sent again.
        results += batch_results
        # The batches share one request timeout, so that they finish before the lease expires.
        elapsed_seconds = (batch_results[0].duration_ms + batch_results[0].interrupted_ms) / 1000
        seconds_left, start_deadline = seconds_left - elapsed_seconds, start_deadline + elapsed_seconds
    sent: list[SentRequest | None] = [
        _build_sent_request(record, result) for record, result in zip(records, results, strict=False)
    ]
    return sent + [None] * (len(messages) - len(sent))


def _convert_error_to_result(error: SigningError | Refused | InvalidValue) -> AttemptResult:
    if isinstance(error, SigningError):
        return AttemptResult(error="secret_unavailable", detail=error.code)
    if isinstance(error, Refused):
        return AttemptResult(error=error.code, detail=error.rule)
    return AttemptResult(error="invalid_url")


def _build_records(config: EndpointConfig, messages: Sequence[Message]) -> Steps[list[Record]]:
    def sign() -> list[Record]:
        records: list[Record] = []
        try:
            for message in messages:
                records.append(_build_record(config, message))
        except ExtensionError:
            # The messages before the failing message are still sent. The failing message gets no result now.
            # Its error is recorded by a later call to `exchange()`, in which it is the first message.
            if not records:
                raise
        return records

    return (yield from signing.sign_in_thread(config, sign)) if signing.uses_key_service(config) else sign()


def _build_record(config: EndpointConfig, message: Message) -> Record:
    signatures = signing.sign_message(config, message)
    content, attributes, other_headers = message.content, dict[str, str](), list[tuple[str, str]]()
    for name, value in content.headers:
        if name.startswith("ce-"):
            attributes[name[3:]] = unquote(value)
        else:
            other_headers.append((name, value))
    return Record(
        id=message.event_id,
        type=message.event_type,
        key=message.key or message.event_id,
        body=content.body,
        media_type=content.media_type,
        attributes=attributes,
        headers=(
            *signing.build_webhook_headers(config, message, signatures),
            *other_headers,
            *config.headers,
        ),
        unique=message.unique or message.event_id,
        ordered_key=message.key if message.is_ordered else "",
    )


def _split_into_batches(broker: Broker, records: Sequence[Record]) -> Iterator[list[Record]]:
    """Split records according to the broker's limits. An oversized record is sent as its own batch."""
    batch, size = list[Record](), 0
    for record in records:
        is_full = len(batch) == broker.most_events or size + len(record.body) > broker.most_bytes
        if batch and (is_full or (broker.one_key_per_batch and batch[0].ordered_key != record.ordered_key)):
            yield batch
            batch, size = [], 0
        batch.append(record)
        size += len(record.body)
    if batch:
        yield batch


def _send_batch(
    broker: Broker, place: Place, records: Sequence[Record], *, seconds: float, start_deadline: float
) -> list[AttemptResult]:
    """Send one batch. If the broker raises an exception, every record without a result fails with it.

    OutOfResources is a local problem and not a failure of the endpoint, so it is re-raised if no record has a
    result yet.
    """
    if monotonic() > start_deadline:
        raise OutOfResources
    reject_green_sockets()
    until = monotonic() + seconds
    budget = build_budget(place.net, until=until, connect_timeout=place.connect_timeout, owner=place.owner)
    results, default_result = dict[int, AttemptResult](), refused("invalid_response", "unsettled")
    try:
        try:
            with unrecorded():
                broker.send(place, records, results, budget)
        except Exception as error:
            raise_local_fault(error, budget)
            raise
    except OutOfResources:
        if not results:
            raise
        default_result = refused("unavailable")
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # This includes SystemExit, which would end the thread without a result.
        default_result = classify_broker_error(broker, error, budget)
    elapsed_ms = budget.duration_ms()
    interrupted_seconds = budget.interrupted_seconds()
    # A broker's protocol has several round trips, so any interruption may have delayed the request.
    return [
        discount_interruption(
            replace(results.get(index, default_result), duration_ms=elapsed_ms, target_ip=budget.peer),
            interrupted_seconds,
            was_delayed=True,
            timeout=seconds,
        )
        for index in range(len(records))
    ]


def classify_broker_error(broker: Broker, error: BaseException, budget: Budget) -> AttemptResult:
    """Convert an exception from a broker's library or from the network into a failed result."""
    failure = broker.failure(error) if isinstance(error, Exception) else None
    if failure is None:
        try:
            failure = classify_network_error(error, budget)
        except Exception:  # The cause is an unexpected response or a bug.
            failure = Failure("invalid_response", UNEXPECTED_RESPONSE_DETAIL)
    if failure.error == "invalid_response":
        # Built-in destinations log only the exception type, because the message can quote the response.
        exc_info = None if type(broker).__module__.startswith(__package__ or "") else error
        logger.error(
            "The %s destination raised an unexpected %s.",
            broker.kind,
            type(error).__name__,
            exc_info=exc_info,
        )
    return refused(*failure)


def _build_sent_request(record: Record, result: AttemptResult) -> SentRequest:
    signatures = tuple((name, value) for name, value in record.headers if name == header_names.SIGNATURE)
    return SentRequest(
        result, stored_signatures.serialize_signatures(signatures), hashlib.sha256(record.body).digest()
    )
