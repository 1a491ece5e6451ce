"""How events get to brokers: signed like any other webhook, many at once, with an outcome for each."""

import hashlib
import logging
import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from time import monotonic
from urllib.parse import unquote

from ..core import headers as names
from ..core.causes import NOT_UNDERSTOOD
from ..core.faults import Fault
from ..core.signing import SigningError
from ..core.ssrf import Refused
from ..core.states import AttemptResult
from ..exceptions import OutOfResources
from ..net.guard import target_of
from ..net.replies import Failure, failure_of
from ..net.sockets import Budget
from ..net.streams import budget_for
from . import https
from .base import Message, Sent, Steps, Waiting, carry_out
from .broker import Broker, Place, Record, query_of, refused
from .config import EndpointConfig
from .kinds import broker_of
from .network import options_of_url

logger = logging.getLogger("webhooks_app.destinations")


def place_of(config: EndpointConfig, broker: Broker) -> Place:
    """Return where an endpoint's events go. Raises Refused and Fault for a URL that leads nowhere."""
    options = options_of_url(config.url)
    target = target_of(config.url, options)
    path, given = query_of(target, broker.options)
    return Place(
        name=f"{config.public_id}:{config.revision}",
        target=target,
        path=path,
        options=given,
        login=config.login,
        certificates=config.certificates,
        owner=config.owner,
        connect_timeout=config.policy.connect_timeout,
        net=options,
    )


def send(config: EndpointConfig, message: Message) -> Sent:
    """Send one message wherever the endpoint wants it, and wait for the answer."""
    if broker_of(config.url) is None:
        return https.send(config, message)
    (sent,) = carry_out(exchange(config, [message]), https.transport().post)
    return sent or Sent(AttemptResult(error="unavailable"))


def exchange(
    config: EndpointConfig,
    messages: Sequence[Message],
    *,
    begins_by: float = math.inf,
    in_order: bool = False,
) -> Steps[list[Sent | None]]:
    """Hand events to an endpoint's broker, as many at once as it takes, and take in what it said of each.

    No portion begins once half of the time is over, for it might fail for want of time alone. The result of
    what is not sent is None.

    Args:
        begins_by: a `time.monotonic()` moment; OutOfResources is raised if no thread was free before.
        in_order: what comes behind a failure is not sent.
    """
    if config.fault:
        return [Sent(AttemptResult(error=config.fault)) for _ in messages]
    broker = broker_of(config.url)
    try:
        if broker is None:
            raise Fault("url", "its kind is not among DESTINATIONS any more")
        place = place_of(config, broker)
        records = yield from _records(config, messages)
    except SigningError as error:
        return [Sent(AttemptResult(error="secret_unavailable", detail=error.code)) for _ in messages]
    except Refused as refusal:
        return [Sent(AttemptResult(error=refusal.code, detail=refusal.rule)) for _ in messages]
    except Fault:
        return [Sent(AttemptResult(error="invalid_url")) for _ in messages]
    results, seconds = list[AttemptResult](), config.policy.total_timeout
    for portion in _portions(broker, records):
        if seconds < config.policy.total_timeout / 2 or (in_order and not all(each.ok for each in results)):
            break
        work = partial(_hand_over, broker, place, portion, seconds=seconds, begins_by=begins_by)
        try:
            found: list[AttemptResult] = yield Waiting(config.owner, work)
        except OutOfResources:
            if not results:
                raise
            break  # what is stored must be recorded, or it is sent again
        results += found
        # All share the time of one request, and end before the claim lapses.
        took = found[0].duration_ms / 1000
        seconds, begins_by = seconds - took, begins_by + took
    sent: list[Sent | None] = [_sent(record, each) for record, each in zip(records, results, strict=False)]
    return sent + [None] * (len(records) - len(sent))


def _records(config: EndpointConfig, messages: Sequence[Message]) -> Steps[list[Record]]:
    def sign() -> list[Record]:
        return [_record(config, message) for message in messages]

    return (yield from https.sign_in_thread(config, sign)) if https.uses_key_service(config) else sign()


def _record(config: EndpointConfig, message: Message) -> Record:
    signatures = https.signatures(config, message)
    content, attributes, others = message.content, dict[str, str](), list[tuple[str, str]]()
    for name, value in content.headers:
        if name.startswith("ce-"):
            attributes[name[3:]] = unquote(value)
        else:
            others.append((name, value))
    return Record(
        id=message.event_id,
        type=message.event_type,
        key=message.key or message.event_id,
        body=content.body,
        media_type=content.media_type,
        attributes=attributes,
        headers=(*https.marks(config, message, signatures), *others, *config.headers),
        unique=message.unique or message.event_id,
    )


def _portions(broker: Broker, records: Sequence[Record]) -> Iterator[list[Record]]:
    """Divide records into what one call takes; one that is too large by itself is the broker's to refuse."""
    portion, size = list[Record](), 0
    for record in records:
        if portion and (len(portion) == broker.most_events or size + len(record.body) > broker.most_bytes):
            yield portion
            portion, size = [], 0
        portion.append(record)
        size += len(record.body)
    if portion:
        yield portion


def _hand_over(
    broker: Broker, place: Place, records: Sequence[Record], *, seconds: float, begins_by: float
) -> list[AttemptResult]:
    """Have the broker store the records; what goes wrong on the way is the result of all. Never raises.

    Only OutOfResources gets out: a fault of ours is nobody's result.
    """
    if monotonic() > begins_by:
        raise OutOfResources
    until = monotonic() + seconds
    budget = budget_for(place.net, until=until, connect_timeout=place.connect_timeout, owner=place.owner)
    results, rest = dict[int, AttemptResult](), refused("invalid_response", "unsettled")
    try:
        broker.send(place, records, results, budget)
    except OutOfResources:
        if not results:
            raise
        rest = refused("unavailable")
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # also `sys.exit()`, which would end the thread without a result
        rest = what_failed(broker, error, budget)
    took = budget.duration_ms()
    return [
        replace(results.get(place, rest), duration_ms=took, target_ip=budget.peer)
        for place in range(len(records))
    ]


def what_failed(broker: Broker, error: BaseException, budget: Budget) -> AttemptResult:
    """Return what an exception of a broker's library, or of the network, means."""
    found = broker.failure(error) if isinstance(error, Exception) else None
    if found is None:
        try:
            found = failure_of(error, budget)
        except Exception:  # an answer that neither the broker's library nor we understand, or a slip
            found = Failure("invalid_response", NOT_UNDERSTOOD)
    if found.error == "invalid_response":
        # Of our own kinds the type alone: what libraries say may hold what the server answered.
        told = None if type(broker).__module__.startswith(__package__ or "") else error
        logger.error("the destination %s met %s", broker.kind, type(error).__name__, exc_info=told)
    return refused(*found)


def _sent(record: Record, result: AttemptResult) -> Sent:
    signatures = tuple(row for row in record.headers if row[0] == names.SIGNATURE)
    return Sent(result, https.evidence(signatures), hashlib.sha256(record.body).digest())
