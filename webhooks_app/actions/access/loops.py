"""Prevent event loops: an endpoint must not publish to a topic that a subscription consumes."""

import glob
import re
from fnmatch import fnmatchcase
from itertools import product, starmap
from typing import Final
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from ... import conf
from ...core.ssrf import split_seed_urls
from ...core.texts import say
from ...core.validation import InvalidValue
from ...destinations.kinds import HTTPS, get_broker
from ...models import Endpoint, TopicSubscription

# Placeholders in an endpoint URL that are filled in from each event.
_PLACEHOLDER: Final = re.compile(r"\$type|\$key")


def check_topic_not_consumed(url: str) -> None:
    """Raise InvalidValue if an endpoint URL points to a topic that a subscription consumes."""
    if get_broker(url) is None:
        return
    topics = TopicSubscription.objects.using(conf.current().DATABASE).values_list("url", flat=True)
    if any(is_same_topic(url, topic) for topic in topics):
        raise InvalidValue("url", say("is a topic that events are read from, which would create a loop"))


def check_topic_not_published(topic: str) -> None:
    """Raise InvalidValue if a subscription URL points to a topic that an endpoint publishes to."""
    webhooks = Endpoint.objects.using(conf.current().DATABASE).filter(deleted_at=None).exclude(kind=HTTPS)
    for public_id, url in webhooks.values_list("public_id", "url"):
        if is_same_topic(url, topic):
            raise InvalidValue("url", f"is the destination of webhook {public_id}, which would create a loop")


def is_same_topic(webhook: str, topic: str) -> bool:
    """Return whether an endpoint with this URL could publish to the topic.

    URLs do not reveal bindings from an exchange to a queue. Events that loop back that way are detected by
    their IDs.
    """
    return any(starmap(_is_same_topic_on_host, product(split_seed_urls(webhook), split_seed_urls(topic))))


def _is_same_topic_on_host(webhook: str, topic: str) -> bool:
    broker, destination, source = get_broker(webhook), urlsplit(webhook), urlsplit(topic)
    if broker is None or source.scheme not in broker.ports or destination.hostname != source.hostname:
        return False
    # A server uses different ports with and without TLS, so compare ports only if the schemes match.
    ports = [each.port or broker.ports[each.scheme] for each in (destination, source)]
    if destination.scheme == source.scheme and ports[0] != ports[1]:
        return False
    return all(
        starmap(
            _matches_template, zip(_parse_topic_names(destination), _parse_topic_names(source), strict=True)
        )
    )


def _parse_topic_names(url: SplitResult) -> tuple[str, str, str]:
    options = dict(parse_qsl(url.query))
    return unquote(url.path[1:]), options.get("queue") or options.get("stream", ""), options.get("db", "0")


def _matches_template(pattern: str, name: str) -> bool:
    return fnmatchcase(name, "*".join(glob.escape(part) for part in _PLACEHOLDER.split(pattern)))
