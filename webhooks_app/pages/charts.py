"""Chart geometry. Templates render the shapes as SVG and the labels as HTML.

Each column of a chart stacks up to three bars on one scale, for failed, retried and delivered requests. A bar
has a minimum height, so that rare failures stay visible. In SVG units, each time interval is 1 wide. Its
shapes start at 0.12 and are 0.76 wide, which leaves a gap between intervals.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import floor, log10
from typing import Final

from django.utils.translation import gettext

from .texts import format_number

# Dimensions in SVG units.
HEIGHT, MIN_BAR_HEIGHT = 90.0, 1.5
# The maximum of a scale is one of these numbers, multiplied by a power of ten.
_SCALE_STEPS: Final = (1, 1.2, 1.6, 2, 3, 4, 5, 6, 8, 10)


@dataclass(frozen=True, slots=True)
class Bar:
    """A segment of a column. `kind` is its CSS class."""

    kind: str
    top: float
    height: float


@dataclass(frozen=True, slots=True)
class Column:
    """The bars for one time interval, with its delivered, retried and failed counts."""

    name: str
    counts: tuple[int, int, int]
    bars: Sequence[Bar]

    @property
    def title(self) -> str:
        """The tooltip text."""
        return f"{self.name}: {format_outcomes(*self.counts)}"


@dataclass(frozen=True, slots=True)
class Chart:
    """A bar chart. `maximum` is the top of the scale, and `labels` holds the x-axis labels."""

    columns: Sequence[Column]
    maximum: int
    labels: Sequence[str] = ()

    @property
    def midpoint(self) -> int:
        """The middle of the scale."""
        return self.maximum // 2

    @property
    def paths(self) -> dict[str, str]:
        """One SVG path per CSS class. Sparklines have no tooltips, so they use these paths to stay small."""
        paths: dict[str, str] = {}
        for index, column in enumerate(self.columns):
            for bar in column.bars:
                shape = f"M{index}.12 {bar.top}h.76v{bar.height}h-.76z"
                paths[bar.kind] = paths.get(bar.kind, "") + shape
        return paths


@dataclass(frozen=True, slots=True)
class Curves:
    """SVG paths of the median and p95 latency. `maximum` is the scale's maximum in ms."""

    median_path: str
    p95_path: str
    maximum: int

    @property
    def midpoint(self) -> int:
        """The middle of the scale."""
        return self.maximum // 2


def build_latency_curves(intervals: Sequence[tuple[int | None, int | None]]) -> Curves:
    """Build the curves from (median, p95) pairs in ms. Intervals without requests have None values."""
    maximum = _round_up_scale(max([p95 or 0 for _, p95 in intervals], default=0))
    median_path = _build_path([median for median, _ in intervals], maximum)
    p95_path = _build_path([p95 for _, p95 in intervals], maximum)
    return Curves(median_path, p95_path, maximum)


def _build_path(latencies_ms: Sequence[int | None], maximum: int) -> str:
    """Return an SVG path with a horizontal segment for each value and a gap for each None."""
    path, previous = "", None
    for index, latency_ms in enumerate(latencies_ms):
        if latency_ms is not None:
            y = round(HEIGHT * (1 - latency_ms / maximum), 2)
            path += f"{'M' if previous is None else 'L'}{index}.12 {y}h.76"
        previous = latency_ms
    return path


def build_chart(intervals: Sequence[tuple[str, int, int, int]]) -> Chart:
    """Build a chart from (label, delivered, retried, failed) tuples."""
    maximum = _round_up_scale(max((sum(counts) for _, *counts in intervals), default=0))
    return Chart([_build_column(*each, maximum=maximum) for each in intervals], maximum)


def _round_up_scale(value: int) -> int:
    """Round a value up to a convenient maximum for a scale."""
    if value < 4:
        return 4
    value += value % 2  # The middle of the scale must be a whole number.
    power = 10 ** floor(log10(value))
    return int(next(step * power for step in _SCALE_STEPS if step * power >= value))


def _build_column(name: str, delivered: int, retried: int, failed: int, *, maximum: int) -> Column:
    counts = {"wh-no": failed, "wh-re": retried, "wh-ok": delivered}
    heights = {kind: max(MIN_BAR_HEIGHT, HEIGHT * count / maximum) for kind, count in counts.items() if count}
    if (overflow := sum(heights.values()) - HEIGHT) > 0:
        # The minimum heights made the column too tall, so shorten its tallest bar.
        heights[max(heights, key=lambda kind: heights[kind])] -= overflow
    bars, top = [], HEIGHT
    for kind, height in heights.items():
        top -= height
        bars.append(Bar(kind, round(top, 2), round(height, 2)))
    return Column(name, (delivered, retried, failed), bars)


def format_outcomes(delivered: int, retried: int, failed: int) -> str:
    """Return a summary such as "12 delivered, 3 failed"."""
    counts = {
        gettext("{count} delivered"): delivered,
        gettext("{count} retried"): retried,
        gettext("{count} failed"): failed,
    }
    phrases = [template.format(count=format_number(count)) for template, count in counts.items() if count]
    return ", ".join(phrases) or gettext("no deliveries")
