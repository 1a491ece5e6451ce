"""The registry of destination types other than HTTPS, by URL scheme.

Built-in types are listed in KINDS. Custom types are listed by dotted path in the DESTINATIONS setting.
"""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl

from django.utils.module_loading import import_string

from ..conf import current
from ..core.addresses.ports import prepend_ports
from ..core.batches import BatchOptions
from ..net.request import NetOptions
from .broker import Broker

HTTPS: Final = "https"
logger = logging.getLogger("webhooks_app.destinations")

_PACKAGE: Final = "webhooks_app.destinations"
KINDS: Final[Mapping[str, str]] = {
    "kafka": f"{_PACKAGE}.kafka.Kafka",
    "rabbitmq": f"{_PACKAGE}.rabbitmq.RabbitMQ",
    "nats": f"{_PACKAGE}.nats.NATS",
    "redis": f"{_PACKAGE}.redis_streams.RedisStreams",
    "memory": f"{_PACKAGE}.memory.Memory",
    "sqs": f"{_PACKAGE}.aws_services.SQS",
    "sns": f"{_PACKAGE}.aws_services.SNS",
    "eventbridge": f"{_PACKAGE}.aws_services.EventBridge",
    "kinesis": f"{_PACKAGE}.aws_services.Kinesis",
    "s3": f"{_PACKAGE}.s3.S3",
    "pubsub": f"{_PACKAGE}.pubsub.PubSub",
}


def get_broker(url: str) -> Broker | None:
    """Return the broker for a URL, or None for HTTP and for schemes that are not enabled."""
    return load_brokers(current().DESTINATIONS).get(url.partition("://")[0].lower())


@lru_cache(maxsize=4)
def load_brokers(names: tuple[str, ...]) -> Mapping[str, Broker]:
    """Return the enabled brokers by URL scheme."""
    return {scheme: broker for broker in instantiate_classes(names, KINDS) for scheme in broker.ports}


def instantiate_classes(names: Iterable[str], builtin: Mapping[str, str]) -> list[Any]:
    """Instantiate classes, each specified by its name in `builtin` or by its dotted path.

    A class that cannot be imported is skipped so that the others still work. A system check reports it.
    """
    instances = []
    for name in names:
        try:
            instances.append(import_string(builtin.get(name, name))())
        except ImportError:
            logger.error(
                "%s cannot be imported; run manage.py check to see the cause", builtin.get(name, name)
            )
    return instances


def get_destination_type(url: str) -> str:
    """Return the name of a URL's destination type."""
    broker = get_broker(url)
    return HTTPS if broker is None else broker.kind


def is_signed(url: str, format_name: str) -> bool:
    """Return whether the messages to a URL carry their signatures, if they have this payload format."""
    broker = get_broker(url)
    if broker is None:
        return True
    return broker.sends_headers and (broker.supports_binary_mode or format_name != "cloudevents-binary")


def uses_key_file(url: str) -> bool:
    """Return whether the password for a URL is the key file of a Google Cloud service account."""
    return getattr(get_broker(url), "uses_key_file", False)


class BatchLimits(NamedTuple):
    """How a destination batches events. This is all that the scheduler knows about a destination's type.

    Attributes:
        max_size: The maximum number of events per request.
        buffer_seconds: How long to collect events for a batch, or None to send them immediately.
        is_atomic: The destination accepts or rejects a batch as a whole.
        is_array: The batch is an HTTP request, which is halved after a failure. Any other atomic batch is
            stored as a whole, so a retry must contain the same events.
    """

    max_size: int = 1
    buffer_seconds: int | None = None
    is_atomic: bool = False
    is_array: bool = False


@lru_cache(maxsize=4_096)
def get_batch_limits(url: str, batch: BatchOptions | None = None) -> BatchLimits:
    """Return the batching rules of an endpoint with this URL and `batch` field."""
    if batch is not None and url.startswith("http"):
        return BatchLimits(batch.max_events, batch.max_seconds, is_atomic=True, is_array=True)
    broker = None if url.startswith("http") else get_broker(url)
    if broker is None:
        return BatchLimits()
    if not broker.every:
        # Let the scheduler pass at least the default of 200 events at a time. If the broker's own limit is
        # smaller, such as 10 for SQS, the events are sent in consecutive calls to `send()`.
        return BatchLimits(max(broker.most_events, Broker.most_events))
    every = dict(parse_qsl(url.partition("?")[2])).get("every", "")
    buffer_seconds = int(every) if every.isascii() and every.isdigit() else broker.every
    return BatchLimits(broker.most_events, buffer_seconds, is_atomic=True)


def get_broker_options(broker: Broker, options: NetOptions) -> NetOptions:
    """Return network options that allow a broker's URL schemes and ports.

    The broker's unencrypted schemes are allowed only if the settings also allow unencrypted HTTP.
    """
    rules = options.rules
    schemes = tuple(
        scheme for scheme in broker.ports if "http" in rules.schemes or scheme not in broker.plain
    )
    broker_ports = (*broker.ports.values(), *broker.more_ports)
    # `rules.ports` is a range if every port is allowed. Otherwise, it starts with the HTTPS port 443, which
    # is replaced here with the broker's ports. The remaining ports, such as those in EXTRA_PORTS, stay
    # allowed.
    ports = (
        rules.ports if isinstance(rules.ports, range) else prepend_ports(broker_ports, rules.ports, skip=1)
    )
    default_ports = tuple(broker.ports.items())
    rules = replace(
        rules, schemes=schemes, ports=ports, default_ports=default_ports, max_hosts=broker.max_hosts
    )
    return replace(options, rules=rules)
