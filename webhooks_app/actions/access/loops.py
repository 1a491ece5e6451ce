"""Prevent event loops: an endpoint must not publish to a topic that a subscription consumes.

A subscription (`TopicSubscription`) reads records from a broker's topic and turns them into events.
"""

import glob
import re
from fnmatch import fnmatchcase
from itertools import product, starmap
from typing import Final
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from ...core.addresses.ssrf import split_seed_urls
from ...core.pull import PULL
from ...core.text.texts import translatable
from ...core.validation import InvalidValue
from ...destinations.kinds import HTTPS, get_broker
from ...models import Endpoint, TopicSubscription

# Placeholders in an endpoint URL that are filled in from each event.
_PLACEHOLDER: Final = re.compile(r"\$type|\$key")


def check_topic_not_consumed(url: str) -> None:
    """Raise InvalidValue if an endpoint URL points to a topic that a subscription consumes."""
    if get_broker(url) is None:
        return
    topic_urls = TopicSubscription.objects.values_list("url", flat=True)
    if any(is_same_topic(url, topic_url) for topic_url in topic_urls):
        raise InvalidValue(
            "url", translatable("is a topic that events are read from, which would create a loop")
        )


def check_topic_not_published(topic_url: str) -> None:
    """Raise InvalidValue if a subscription URL points to a topic that an endpoint publishes to."""
    endpoints = Endpoint.objects.filter(deleted_at=None).exclude(kind__in=(HTTPS, PULL))
    for public_id, url in endpoints.values_list("public_id", "url"):
        if is_same_topic(url, topic_url):
            raise InvalidValue(
                "url", f"is the destination of endpoint {public_id}, which would create a loop"
            )


def is_same_topic(endpoint_url: str, topic_url: str) -> bool:
    """Return whether an endpoint with `endpoint_url` could publish to the topic at `topic_url`.

    Either URL can list several hosts, so every pair of hosts is compared.

    URLs do not show whether an AMQP exchange is bound to a queue, so this function cannot detect such a loop.
    An event that comes back that way is recognized by its ID instead.
    """
    return any(
        starmap(_is_same_topic_on_host, product(split_seed_urls(endpoint_url), split_seed_urls(topic_url)))
    )


def _is_same_topic_on_host(endpoint_url: str, topic_url: str) -> bool:
    broker, destination, source = get_broker(endpoint_url), urlsplit(endpoint_url), urlsplit(topic_url)
    if broker is None or source.scheme not in broker.ports or destination.hostname != source.hostname:
        return False
    # A server uses different ports with and without TLS, so compare ports only if the schemes match.
    ports = [each.port or broker.ports[each.scheme] for each in (destination, source)]
    if destination.scheme == source.scheme and ports[0] != ports[1]:
        return False
    return all(
        map(_matches_template, _parse_topic_names(destination), _parse_topic_names(source), strict=True)
    )


def _parse_topic_names(url: SplitResult) -> tuple[str, str, str]:
    """Return the URL's path, queue or stream name, and database number, which together identify a topic."""
    options = dict(parse_qsl(url.query))
    return unquote(url.path[1:]), options.get("queue") or options.get("stream", ""), options.get("db", "0")


def _matches_template(pattern: str, name: str) -> bool:
    """Return whether `name` matches `pattern`, in which a placeholder stands for any text."""
    return fnmatchcase(name, "*".join(glob.escape(part) for part in _PLACEHOLDER.split(pattern)))
