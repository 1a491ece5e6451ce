"""The color and icon of the banner on a delivery's page, in the admin and the portal."""

from typing import NamedTuple

from ..core.states import DELIVERED, PENDING
from ..models import Delivery


class Tone(NamedTuple):
    """A banner's color and icon, as the ends of the names `wh-…` and `wh-i-…`. `style` is "" for no color."""

    style: str
    icon: str


def choose_tone(delivery: Delivery, status_icon: str) -> Tone:
    """Return the tone of a delivery's banner. It is neutral, with `status_icon`, if nothing went wrong."""
    if delivery.state == DELIVERED:
        return Tone("good", "good")
    if delivery.is_delayed or delivery.is_withdrawn:
        return Tone("", status_icon)
    return Tone("warn", "warn") if delivery.state == PENDING else Tone("bad", "bad")
