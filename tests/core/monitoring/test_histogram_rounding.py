"""An estimated percentile is shown as a round number."""

from webhooks_app.core.monitoring.histogram import percentile, round_estimate


def test_estimates_are_round_and_close():
    assert [round_estimate(value) for value in (0, 6, 91, 362, 1_448)] == [0, 6, 100, 400, 1_500]
    for bucket in range(36):
        midpoint = percentile({bucket: 1}, 0.5)
        assert abs(round_estimate(midpoint) - midpoint) <= 0.12 * midpoint
