"""Charts as shapes: the template draws them as SVG, and everything in words stands beside them in HTML.

Successes are drawn above the axis and failures below it. Rare failures are magnified so that they stay
visible, and failures are never drawn on a smaller scale than successes.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, floor, log10
from typing import Final

from django.utils.translation import gettext

from .texts import amount

# The height above the line and below it, the gap between, and the least height of a bar that is not zero.
ABOVE, BELOW, GAP, LEAST = 56.0, 28.0, 2.0, 4.0
LINE, HEIGHT = 60.0, 90.0
_ROUND: Final = (1, 1.2, 1.6, 2, 3, 4, 5, 6, 8, 10)


@dataclass(frozen=True, slots=True)
class Bar:
    """One part of a bar; `kind` is its class in the style sheet."""

    kind: str
    top: float
    height: float


@dataclass(frozen=True, slots=True)
class Column:
    """What is drawn for one span of time, and what it says when one points at it."""

    name: str
    counts: tuple[int, int, int]
    bars: Sequence[Bar]

    @property
    def title(self) -> str:
        """The span, and what became of its requests."""
        return f"{self.name}: {outcomes(*self.counts)}"


@dataclass(frozen=True, slots=True)
class Chart:
    """Columns, the ends of the two scales (`down` is None when nothing failed), and the words below."""

    columns: Sequence[Column]
    up: int
    down: int | None
    names: Sequence[str] = ()

    @property
    def half(self) -> int:
        """The middle of the upper scale."""
        return self.up // 2

    @property
    def paths(self) -> dict[str, str]:
        """All bars of a kind as one SVG path: a list has many charts, and nobody points at their bars."""
        paths: dict[str, str] = {}
        for place, column in enumerate(self.columns):
            for bar in column.bars:
                shape = f"M{place}.12 {bar.top}h.76v{bar.height}h-.76z"
                paths[bar.kind] = paths.get(bar.kind, "") + shape
        return paths


@dataclass(frozen=True, slots=True)
class Curves:
    """How long answers took, typically and at most for 95 %, as SVG paths; `up` ends the scale, in ms."""

    typical: str
    most: str
    up: int

    @property
    def half(self) -> int:
        """The middle of the scale."""
        return self.up // 2


def curves(spans: Sequence[tuple[int | None, int | None]]) -> Curves:
    """Return the lines of spans: (typical, 95 % within) in ms, None where nothing was sent."""
    up = _end(max([most or 0 for _, most in spans], default=0))
    typical, most = (_path([each[kind] for each in spans], up) for kind in (0, 1))
    return Curves(typical, most, up)


def _path(times: Sequence[int | None], up: int) -> str:
    """Return a line that has a level for each time, and a gap where there is none."""
    path, before = "", None
    for place, time in enumerate(times):
        if time is not None:
            height = round(HEIGHT * (1 - time / up), 2)
            path += f"{'M' if before is None else 'L'}{place}.12 {height}h.76"
        before = time
    return path


def chart(spans: Sequence[tuple[str, int, int, int]]) -> Chart:
    """Return the chart of spans: (name, delivered, retried, failed)."""
    delivered = max([each[1] for each in spans], default=0)
    failures = max([each[2] + each[3] for each in spans], default=0)
    # The lower scale leaves space for a bar of the minimum height below the tallest one.
    needed = ceil(failures * BELOW / (BELOW - LEAST))
    down = _end(max(needed, _end(delivered) // 100)) if failures else None
    up = _end(max(delivered, ceil((down or 0) * ABOVE / BELOW)))
    return Chart([_column(*each, up=up, down=down or 1) for each in spans], up, down)


def _end(most: int) -> int:
    """Return the round number at which a scale ends."""
    if most < 4:
        return 4
    power = 10 ** floor(log10(most))
    return int(next(step * power for step in _ROUND if step * power >= most))


def _column(name: str, delivered: int, retried: int, failed: int, *, up: int, down: int) -> Column:
    bars, depth = [], LINE + GAP
    if delivered:
        height = max(LEAST / 4, ABOVE * delivered / up)
        bars.append(Bar("wh-ok", round(LINE - height, 2), round(height, 2)))
    for kind, count in (("wh-no", failed), ("wh-re", retried)):
        if count:
            height = max(LEAST, BELOW * count / down)
            bars.append(Bar(kind, round(depth, 2), round(height, 2)))
            depth += height
    return Column(name, (delivered, retried, failed), bars)


def outcomes(delivered: int, retried: int, failed: int) -> str:
    """Return what became of requests, in words."""
    told = {
        gettext("{count} delivered"): delivered,
        gettext("{count} retried"): retried,
        gettext("{count} failed"): failed,
    }
    words = [form.format(count=amount(count)) for form, count in told.items() if count]
    return ", ".join(words) or gettext("no deliveries")
