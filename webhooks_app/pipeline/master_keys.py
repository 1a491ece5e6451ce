"""Keep a process whose master keys do not fit the database from taking work.

Such a process is misconfigured, or uses a copy of production's database. Each kind of work calls
`may_take_work()` before it claims anything. The result is not cached here, because a copy can be refreshed
while its workers run. See `core.secrets.key_fit` for the rule.
"""

import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from ..conf import current
from ..core.json.stored_json import read_object
from ..core.secrets.encryption import get_key_id, read_key_id
from ..core.secrets.key_fit import SecretHolder, are_keys_wrong
from ..models import EndpointSecret, TopicSubscription
from ..runtime.logs import LogLimiter

logger = logging.getLogger("webhooks_app.pipeline")

# The number of rows that are read for each kind of encrypted value.
MAX_SAMPLED_ROWS: Final = 200
WRONG_KEYS_MESSAGE: Final = "MASTER_KEYS do not fit the database, so a worker with these keys takes no work"
WRONG_KEYS_FIX: Final = (
    "If this database is a copy of production, never give it production's key: run webhooks_isolate_copy, "
    "which deletes all endpoints. Otherwise, restore the missing key to the end of MASTER_KEYS. For a lost "
    "key, follow the manual's page on incidents. If the values were created in development without a master "
    "key, run webhooks_reseal once with DEBUG = True."
)
_log_limiter = LogLimiter()


def may_take_work() -> bool:
    """Return whether this process may take work, and log the reason if not. Raises DatabaseError."""
    if not has_wrong_master_keys():
        return True
    if _log_limiter.allow():
        logger.error("%s. %s", WRONG_KEYS_MESSAGE, WRONG_KEYS_FIX)
    return False


def has_wrong_master_keys() -> bool:
    """Return whether the stored secrets belong to other master keys. With the right ones, it reads a row."""
    known_ids = {get_key_id(key) for key in current().encryption_keys}
    oldest = EndpointSecret.objects.order_by("pk").values_list("sealed", flat=True).first()
    if oldest is None:
        return are_keys_wrong(known_ids, None, _sample_subscriptions())
    return are_keys_wrong(known_ids, read_key_id(oldest), _sample_endpoints())


def _sample_endpoints() -> Iterator[SecretHolder]:
    newest = EndpointSecret.objects.order_by("-pk").values_list("endpoint_id", flat=True)[:MAX_SAMPLED_ROWS]
    rows = EndpointSecret.objects.filter(endpoint_id__in=set(newest))
    secrets: defaultdict[int, dict[int, str]] = defaultdict(dict)
    for endpoint_id, version, encrypted in rows.values_list("endpoint_id", "version", "sealed"):
        secrets[endpoint_id][version] = encrypted
    for by_version in secrets.values():
        yield SecretHolder(_read_key_ids(by_version.values()), is_replaced=1 not in by_version)


def _sample_subscriptions() -> Iterator[SecretHolder]:
    newest = TopicSubscription.objects.order_by("-pk").values_list("authentication", flat=True)
    for authentication in newest[:MAX_SAMPLED_ROWS]:
        sections = map(read_object, read_object(authentication).values())
        yield SecretHolder(_read_key_ids(str(section.get("sealed")) for section in sections))


def _read_key_ids(encrypted_values: Iterable[str]) -> set[str]:
    return {key_id for key_id in map(read_key_id, encrypted_values) if key_id}
