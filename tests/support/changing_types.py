"""Versions of a project's code that define an event type differently, and a way to deploy one of them."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from webhooks_app import event_type, event_types

EMAIL = "marked-email"
PHONE = "marked-phone"
TOTAL = "marked-total"


@dataclass(frozen=True)
class Code:
    """The project's code. `values` has the data that it emits, by path."""

    values: Mapping[str, str]
    personal: tuple[str, ...] = ()
    version: int = 1
    type: str = "order.paid"
    retires_old_type: bool = field(default=False, kw_only=True)

    @property
    def data(self) -> dict[str, Any]:
        return nest(self.values)

    @property
    def schema(self) -> dict[str, Any]:
        return describe(self.data)

    @property
    def opt_ins(self) -> list[str]:
        return [f"{self.type}:{path}" for path in self.personal]


OLD = Code({"total": TOTAL, "email": EMAIL}, ("email",))
CHANGES = {
    "none": OLD,
    "rename field": Code({"total": TOTAL, "contact_email": EMAIL}, ("contact_email",), 2),
    "remove field": Code({"total": TOTAL}, (), 2),
    "add field": Code({**OLD.values, "phone": PHONE}, ("email", "phone")),
    "nest field": Code({"total": TOTAL, "customer.email": EMAIL}, ("customer.email",), 2),
    "unmark field": Code(OLD.values),
    "rename type": Code(OLD.values, OLD.personal, type="order.settled"),
    "retire type": Code(OLD.values, OLD.personal, type="order.settled", retires_old_type=True),
    "raise version": Code({"amount": TOTAL, "email": EMAIL}, ("email",), 2),
}
RENAMED = CHANGES["rename field"]
_deployed: list[Code] = [OLD]


def nest(values: Mapping[str, Any]) -> dict[str, Any]:
    data: dict[str, Any] = {}
    for path, value in values.items():
        parent, _, name = path.rpartition(".")
        (data.setdefault(parent, {}) if parent else data)[name] = value
    return data


def flatten(data: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    values = {}
    for name, value in data.items():
        values |= flatten(value, f"{name}.") if isinstance(value, dict) else {prefix + name: value}
    return values


def describe(value: Any) -> dict[str, Any]:
    if not isinstance(value, dict):
        return {"type": "string"}
    return {"type": "object", "properties": {name: describe(item) for name, item in value.items()}}


def convert(event_type, data, source, target):
    """Move each value to its path in the other version."""
    paths = (OLD if target.schema == 1 else _deployed[0]).values
    values = flatten(data).values()
    return nest({path: value for path, value in paths.items() if value in values})


def deploy(code: Code, configure: Callable[..., None]) -> None:
    """Replace the registered types. Code with a second version also has a converter."""
    _deployed[0] = code
    event_types._types.clear()
    previous = {1: OLD.schema} if code.version > 1 else None
    event_type(
        code.type, version=code.version, schema=code.schema, personal=code.personal, previous_schemas=previous
    )
    if code.retires_old_type:
        event_type(OLD.type, schema=OLD.schema, personal=OLD.personal, retired=True)
    configure(PAYLOAD_CONVERTER=f"{__name__}.convert" if code.version > 1 else None)
