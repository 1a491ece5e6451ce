"""The systems whose topics can be read, by the schemes of their URLs.

To add one, write its file (see `base`) and name it here, or by its path in the setting TOPIC_SOURCES.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from ..conf import current
from ..core.faults import Fault
from ..core.ssrf import Refused
from ..destinations.broker import Place, query_of
from ..destinations.config import Login, access_of
from ..destinations.kinds import instances, options_for
from ..destinations.network import net_options
from ..models import TopicSubscription
from ..net.guard import ResolutionError, check_registration, target_of
from .base import Source

_HERE: Final = "webhooks_app.topics"
KINDS: Final[Mapping[str, str]] = {
    "kafka": f"{_HERE}.kafka.KafkaTopics",
    "nats": f"{_HERE}.nats.JetStream",
    "rabbitmq": f"{_HERE}.rabbitmq.RabbitMQQueues",
    "redis": f"{_HERE}.redis_streams.RedisStreams",
}


def source_of(url: str) -> Source:
    """Return what reads the topic of a URL. Raises Fault."""
    known = sources(current().TOPIC_SOURCES)
    try:
        return known[url.partition("://")[0].lower()]
    except KeyError:
        listed = " or ".join(f"{scheme}://" for scheme in known) or "nothing: TOPIC_SOURCES is empty"
        raise Fault("url", f"must start with {listed}") from None


@lru_cache(maxsize=4)
def sources(chosen: tuple[str, ...]) -> Mapping[str, Source]:
    """Return the chosen systems by the schemes of their URLs."""
    return {scheme: each for each in instances(chosen, KINDS) for scheme in each.broker.ports}


def check_topic(url: str, start: str) -> None:
    """Check a URL, and that its host may be dialled; this waits for name servers. Raises Fault."""
    source = source_of(url)
    options = options_for(source.broker, net_options())
    try:
        source.check(*query_of(target_of(url, options), source.options), start)
        check_registration(url, options)
    except Refused as refusal:
        decides = f"; the setting {refusal.setting} decides" if refusal.setting else ""
        raise Fault("url", f"{refusal.message}{decides}") from None
    except ResolutionError:
        raise Fault("url", "has a host name that cannot be looked up") from None


def place_of(subscription: TopicSubscription, source: Source) -> Place:
    """Return where a topic is, and who we are there. Raises Fault, Refused and SealingError."""
    options = options_for(source.broker, net_options())
    target = target_of(subscription.url, options)
    path, given = query_of(target, source.options)
    access = access_of(subscription.public_id, subscription.authentication or {})
    return Place(
        name=subscription.public_id,
        target=target,
        path=path,
        options=given,
        login=access.get("login") or Login(),
        certificates=access.get("certificates"),
        owner="platform",
        net=options,
    )
