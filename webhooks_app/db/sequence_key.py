"""The secret key of `core.events.sequence_ids`, which is created on first use and never changes.

It is random, because every configured secret can be rotated. Two `PipelineLock` rows hold 64 bits of it each.
"""

import os
import struct
from typing import Final

from .transactions import open_cursor

_FIRST_ROW: Final = "sequence_key:1"
_SECOND_ROW: Final = "sequence_key:2"
_HALVES: Final = struct.Struct(">qq")
# Two columns that save a query its own statement for the key. They are NULL until the key is created.
KEY_COLUMNS_SQL: Final = f"""
    (SELECT k.value FROM webhooks_app_pipelinelock k WHERE k.name = '{_FIRST_ROW}') AS first_key_half,
    (SELECT k.value FROM webhooks_app_pipelinelock k WHERE k.name = '{_SECOND_ROW}') AS second_key_half
"""
_CREATE_KEY: Final = f"""
    INSERT INTO webhooks_app_pipelinelock (name, value)
    VALUES ('{_FIRST_ROW}', %s), ('{_SECOND_ROW}', %s)
    ON CONFLICT (name) DO NOTHING
"""


def get_or_create_key(delivery_alias: str, first_half: int | None, second_half: int | None) -> bytes:
    """Return the key, given the values of `KEY_COLUMNS_SQL`. This runs no statement if the key existed."""
    if first_half is not None and second_half is not None:
        return _HALVES.pack(first_half, second_half)
    with open_cursor(delivery_alias) as tx:
        tx.execute(_CREATE_KEY, _HALVES.unpack(os.urandom(_HALVES.size)))
        tx.execute(f"SELECT {KEY_COLUMNS_SQL}")  # Another process may have been first.
        return _HALVES.pack(*tx.fetchone())
