"""Read the tables of django-webhook or django-webhook2. The package itself does not have to be installed."""

from collections import defaultdict
from typing import Any, Final
from uuid import UUID

from django.db import connections

from ..core.matching.subscriptions import MAX_PATTERNS
from .records import Record, SourceError
from .urls import encode_punctuation

_TABLE: Final = "django_webhook_webhook"
_EVENT_TABLE: Final = "django_webhook_webhookevent"
_READ_WEBHOOKS: Final = f"SELECT id, uuid, url, active FROM {_TABLE} ORDER BY id"
_READ_SECRETS: Final = "SELECT webhook_id, token FROM django_webhook_webhooksecret ORDER BY id"
_READ_TOPICS: Final = """
    SELECT link.webhook_id, topic.name
    FROM django_webhook_webhook_topics link
    JOIN django_webhook_webhooktopic topic ON topic.id = link.webhooktopic_id
    ORDER BY topic.name
"""


def read_django_webhook(alias: str) -> list[Record]:
    """Return the webhooks in the database `alias`."""
    if alias not in connections:
        raise SourceError(f'The database "{alias}" is not in DATABASES.')
    if _TABLE not in connections[alias].introspection.table_names():
        raise SourceError(f'The database "{alias}" has no table {_TABLE}. Select another with --database.')
    with connections[alias].cursor() as cursor:
        cursor.execute(_READ_WEBHOOKS)
        webhooks = cursor.fetchall()
        secrets, topics = _group_by_webhook(cursor, _READ_SECRETS), _group_by_webhook(cursor, _READ_TOPICS)
        body_format = "django-webhook2" if _has_fork_columns(alias, cursor) else "django-webhook"
    return [
        Record(
            f"webhook {pk}",
            {
                "external_id": str(UUID(str(uuid))),
                "url": encode_punctuation(url),
                "enabled": bool(active),
                "events": _build_event_patterns(topics[pk]),
                "existing_secrets": secrets[pk],
                "signing": ["django-webhook"],
                "format": body_format,
            },
        )
        for pk, uuid, url, active in webhooks
    ]


def _has_fork_columns(alias: str, cursor: Any) -> bool:
    introspection = connections[alias].introspection
    if _EVENT_TABLE not in introspection.table_names(cursor):
        return False
    return any(
        column.name == "event_id" for column in introspection.get_table_description(cursor, _EVENT_TABLE)
    )


def _group_by_webhook(cursor: Any, query: str) -> defaultdict[int, list[str]]:
    cursor.execute(query)
    groups = defaultdict(list)
    for webhook_id, value in cursor.fetchall():
        groups[webhook_id].append(value)
    return groups


def _build_event_patterns(topics: list[str]) -> list[str]:
    """Convert django-webhook's topics, such as `shop.Order/create`, to an endpoint's event patterns.

    An endpoint can have at most MAX_PATTERNS patterns. If there are more topics than that, each model whose
    `create`, `update` and `delete` topics are all present gets one wildcard, such as `shop.Order/*`.
    """
    patterns = set(topics)
    if len(topics) > MAX_PATTERNS:
        for model_label in {topic.partition("/")[0] for topic in topics}:
            model_topics = {f"{model_label}/{action}" for action in ("create", "update", "delete")}
            if model_topics <= patterns:
                patterns = (patterns - model_topics) | {f"{model_label}/*"}
    return sorted(patterns)
