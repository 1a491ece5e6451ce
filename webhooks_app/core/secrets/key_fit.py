"""Decide whether a process's master keys belong to a database.

Only the key IDs of stored secrets count. A damaged secret has a known key ID or none, so it is no evidence of
wrong keys. The rule prefers stopping a worker by mistake, which is reported and loses nothing, to letting a
copy of the database consume production's topics or email its customers.
"""

from collections.abc import Iterable, Set
from typing import NamedTuple


class SecretHolder(NamedTuple):
    """The key IDs of an endpoint's signing secrets, or of a topic subscription's credentials.

    `is_replaced` means that the endpoint's first secret has been deleted by a rotation.
    """

    key_ids: Set[str]
    is_replaced: bool = False


def are_keys_wrong(known_ids: Set[str], oldest_id: str | None, newest: Iterable[SecretHolder]) -> bool:
    """Return whether the keys with `known_ids` are those of another installation.

    Args:
        oldest_id: The key ID of the oldest signing secret. If it is known, `newest` is not read, so no number
            of secrets that a misconfigured process adds can stop the workers.
        newest: The holders of the newest secrets. A copy can gain endpoints, so new ones prove the keys only
            by outnumbering the others. One replaced secret is enough, because the recovery from a lost key
            starts that way.
    """
    if oldest_id in known_ids:
        return False
    holders = [holder for holder in newest if holder.key_ids]
    own = [holder for holder in holders if holder.key_ids <= known_ids]
    foreign_count = len(holders) - len(own)
    return foreign_count >= max(1, len(own)) and not any(holder.is_replaced for holder in own)
