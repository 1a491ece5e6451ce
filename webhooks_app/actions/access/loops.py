"""No webhook writes to a topic that events are read from: each would come back, and be sent there again."""

import glob
import re
from fnmatch import fnmatchcase
from itertools import starmap
from typing import Final
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from ... import conf
from ...core.faults import Fault
from ...core.texts import say
from ...destinations.kinds import HTTPS, broker_of
from ...models import Endpoint, TopicSubscription

# What stands for a part of each event in the URL of a webhook.
_PART: Final = re.compile(r"\$type|\$key")


def check_not_read(url: str) -> None:
    """Refuse a webhook's URL that is a topic of a subscription. Raises Fault."""
    if broker_of(url) is None:
        return
    topics = TopicSubscription.objects.using(conf.current().DATABASE).values_list("url", flat=True)
    if any(is_same_topic(url, topic) for topic in topics):
        raise Fault("url", say("is a topic that events are read from; they would be sent in a loop"))


def check_not_written(topic: str) -> None:
    """Refuse a subscription's URL that a webhook writes to. Raises Fault."""
    webhooks = Endpoint.objects.using(conf.current().DATABASE).filter(deleted_at=None).exclude(kind=HTTPS)
    for public_id, url in webhooks.values_list("public_id", "url"):
        if is_same_topic(url, topic):
            raise Fault(
                "url", f"is the destination of webhook {public_id}; its events would be sent in a loop"
            )


def is_same_topic(webhook: str, topic: str) -> bool:
    """Whether events of a webhook with this URL may land in the topic.

    What an exchange passes on to a queue no URL says; such events are known by their ids when they come back.
    """
    broker, written, read = broker_of(webhook), urlsplit(webhook), urlsplit(topic)
    if broker is None or read.scheme not in broker.ports or written.hostname != read.hostname:
        return False
    # The same server has one port with encryption and another one without.
    ports = [each.port or broker.ports[each.scheme] for each in (written, read)]
    if written.scheme == read.scheme and ports[0] != ports[1]:
        return False
    return all(starmap(_may_be, zip(_names(written), _names(read), strict=True)))


def _names(url: SplitResult) -> tuple[str, str, str]:
    options = dict(parse_qsl(url.query))
    return unquote(url.path[1:]), options.get("queue") or options.get("stream", ""), options.get("db", "0")


def _may_be(pattern: str, name: str) -> bool:
    return fnmatchcase(name, "*".join(glob.escape(part) for part in _PART.split(pattern)))
