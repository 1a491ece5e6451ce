"""The sample event for all benchmarks. Its envelope is about 800 bytes."""

from datetime import UTC, datetime
from typing import Any

from bench.compat import load_internal

build_parts = load_internal("core.events.envelope:build_parts", "core.envelope:build_parts")

TYPE = "order.shipped"
_LINES = [{"sku": f"article-{index}", "quantity": index, "price": "1.10"} for index in range(8)]


def data(**extra: Any) -> dict[str, Any]:
    """Return the data of one event; `extra` comes first."""
    return {**extra, "order": {"id": 12345, "total": "12.50", "lines": _LINES}, "note": "n" * 200}


def body(event_id: str) -> bytes:
    """Return the envelope that `emit()` builds for `data()`."""
    parts = build_parts(
        id=event_id,
        type=TYPE,
        api_version="2026-10-01",
        occurred_at=datetime(2026, 10, 1, tzinfo=UTC),
        tenant_id="tenant",
        identity_id=None,
        data=data(),
        max_bytes=100_000,
    )
    return b"null".join(parts)
