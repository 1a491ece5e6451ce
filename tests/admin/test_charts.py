"""Charts keep failures visible at any scale."""

import re

from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.pages.charts import HEIGHT, MIN_BAR_HEIGHT, build_chart, build_latency_curves

COUNTS = st.integers(0, 10**7)


@given(st.lists(st.tuples(st.just("07:00–08:00"), COUNTS, COUNTS, COUNTS), min_size=1, max_size=60))
def test_bars_are_visible_and_stay_within_the_chart(spans: list[tuple[str, int, int, int]]) -> None:
    chart = build_chart(spans)
    for (name, delivered, retried, failed), column in zip(spans, chart.columns, strict=True):
        bars = {bar.kind: bar for bar in column.bars}
        assert set(bars) == {
            kind for kind, count in (("wh-ok", delivered), ("wh-re", retried), ("wh-no", failed)) if count
        }
        assert column.title.startswith(name)
        assert all(bar.height >= MIN_BAR_HEIGHT for bar in column.bars)
        assert all(bar.top >= 0 and bar.top + bar.height <= HEIGHT + 0.02 for bar in column.bars)


def test_all_outcomes_share_one_scale() -> None:
    chart = build_chart([("a", 6, 0, 18), ("b", 27, 2, 1)])
    assert [{bar.kind: bar.height for bar in column.bars} for column in chart.columns] == [
        {"wh-ok": 18, "wh-no": 54},
        {"wh-ok": 81, "wh-re": 6, "wh-no": 3},
    ]


def test_scales_end_with_round_numbers() -> None:
    chart = build_chart([("a", 10_631, 34, 0), ("b", 0, 0, 6)])
    assert (chart.maximum, chart.midpoint) == (12_000, 6_000)
    assert chart.columns[0].title == "a: 10,631 delivered, 34 retried"


def test_chart_without_deliveries() -> None:
    chart = build_chart([("a", 0, 0, 0)])
    assert (chart.columns[0].bars, chart.columns[0].title) == ([], "a: no deliveries")


TIMES = st.none() | st.integers(1, 60_000).flatmap(lambda ms: st.tuples(st.just(ms), st.integers(ms, 60_000)))


@given(st.lists(TIMES, min_size=1, max_size=60))
def test_latency_line_has_gaps_for_empty_intervals(times: list[tuple[int, int] | None]) -> None:
    chart = build_latency_curves([each or (None, None) for each in times])
    for path in (chart.median_path, chart.p95_path):
        levels = {int(index): float(top) for index, top in re.findall(r"[ML](\d+)\.12 ([\d.]+)h\.76", path)}
        assert list(levels) == [index for index, each in enumerate(times) if each]
        assert all(0 <= top <= HEIGHT for top in levels.values())
        begins = [index for index in levels if index - 1 not in levels]
        assert [int(index) for index in re.findall(r"M(\d+)", path)] == begins
