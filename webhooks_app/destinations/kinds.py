"""The kinds of places that events go to besides HTTPS, by the schemes of their URLs.

To add a kind, write its file (see `broker`) and name it here, or by its path in the setting DESTINATIONS.
"""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final
from urllib.parse import parse_qsl

from django.utils.module_loading import import_string

from ..conf import current
from ..net.request import NetOptions
from .broker import Broker

HTTPS: Final = "https"
logger = logging.getLogger("webhooks_app.destinations")

_HERE: Final = "webhooks_app.destinations"
KINDS: Final[Mapping[str, str]] = {
    "kafka": f"{_HERE}.kafka.Kafka",
    "rabbitmq": f"{_HERE}.rabbitmq.RabbitMQ",
    "nats": f"{_HERE}.nats.NATS",
    "redis": f"{_HERE}.redis_streams.RedisStreams",
    "memory": f"{_HERE}.memory.Memory",
    "sqs": f"{_HERE}.aws_services.SQS",
    "sns": f"{_HERE}.aws_services.SNS",
    "eventbridge": f"{_HERE}.aws_services.EventBridge",
    "kinesis": f"{_HERE}.aws_services.Kinesis",
    "s3": f"{_HERE}.s3.S3",
}


def broker_of(url: str) -> Broker | None:
    """Return what takes the events of a webhook with this URL; None: an HTTP server, or nobody."""
    return brokers(current().DESTINATIONS).get(url.partition("://")[0].lower())


@lru_cache(maxsize=4)
def brokers(chosen: tuple[str, ...]) -> Mapping[str, Broker]:
    """Return the chosen kinds by the schemes of their URLs."""
    return {scheme: each for each in instances(chosen, KINDS) for scheme in each.ports}


def instances(chosen: Iterable[str], known: Mapping[str, str]) -> list[Any]:
    """Make one object of each class, chosen by its name in `known` or by its path.

    One that cannot be imported is left out, and must not take the others with it; a system check names it.
    """
    made = []
    for name in chosen:
        try:
            made.append(import_string(known.get(name, name))())
        except ImportError:
            logger.error("%s cannot be imported; see manage.py check", known.get(name, name))
    return made


def kind_of(url: str) -> str:
    """Return the kind of place that a URL names."""
    broker = broker_of(url)
    return HTTPS if broker is None else broker.kind


@lru_cache(maxsize=4_096)
def batches_of(url: str) -> tuple[int, int | None]:
    """Return how many events of a webhook go together at most, and for how many seconds they are gathered.

    The latter is None where they are stored one by one all the same, such as in a queue.
    """
    broker = None if url.startswith("http") else broker_of(url)
    if broker is None:
        return 1, None
    if not broker.every:
        return max(broker.most_events, Broker.most_events), None  # small calls follow each other
    given = dict(parse_qsl(url.partition("?")[2])).get("every", "")
    return broker.most_events, int(given) if given.isascii() and given.isdigit() else broker.every


def options_for(broker: Broker, options: NetOptions) -> NetOptions:
    """Return the rules of a kind's URLs: its schemes and ports; unencrypted ones as HTTP has them."""
    rules = options.rules
    schemes = tuple(each for each in broker.ports if "http" in rules.schemes or each not in broker.plain)
    known = (*broker.ports.values(), *broker.more_ports)
    ports = rules.ports if isinstance(rules.ports, range) else (*known, *rules.ports[1:])
    defaults = tuple(broker.ports.items())
    return replace(options, rules=replace(rules, schemes=schemes, ports=ports, default_ports=defaults))
