"""The two versions of `order.paid` in the manual's "Change a payload", with its converter."""

from collections.abc import Callable
from typing import Any

from tests.support.schemas import STRING
from webhooks_app import event_type, event_types

OLD = {"order_id": "7", "total": "12.50"}
NEW = {"order_id": "7", "amount": "12.50"}


def convert(event_type, data, source, target):
    names = {}
    if event_type == "order.paid" and target.schema < 2 <= source.schema:
        names = {"amount": "total", "contact": "email"}
    elif event_type == "order.paid" and source.schema < 2 <= target.schema:
        names = {"total": "amount", "email": "contact"}
    return {names.get(name, name): value for name, value in data.items()} if names else data


def _describe(*names: str) -> dict[str, Any]:
    return {"type": "object", "properties": dict.fromkeys(names, STRING)}


def deploy(version: int, configure: Callable[..., None], **settings: Any) -> None:
    """Replace the registered types with one version of `order.paid`. The second has a converter."""
    event_types._types.clear()
    if version == 1:
        event_type("order.paid", schema=_describe(*OLD, "email"), personal=["email"], example=OLD)
    else:
        event_type(
            "order.paid",
            version=2,
            schema=_describe(*NEW, "contact"),
            previous_schemas={1: _describe(*OLD, "email")},
            personal=["contact", "email"],
            example=NEW | {"contact": "buyer@example.com"},
        )
    configure(**{"PAYLOAD_CONVERTER": f"{__name__}.convert" if version > 1 else None, **settings})
