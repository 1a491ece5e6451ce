"""The results of test runs: one file for each run, and the summary that `scripts.test` prints."""

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, Self

# The environment variable that tells pytest where to write the results.
RESULTS_VARIABLE = "WEBHOOKS_TEST_RESULTS"
MAX_FAILURES_SHOWN = 8
SLOWEST_SHOWN = 5


class Result(NamedTuple):
    """One test's result. `seconds` includes its fixtures, and `reason` explains a skip."""

    seconds: float
    outcome: str
    test: str
    reason: str = ""

    def format(self) -> str:
        """Return a line of tab-separated values."""
        return f"{self.seconds:.3f}\t{self.outcome}\t{self.test}\t{' '.join(self.reason.split())}\n"

    @classmethod
    def parse(cls, line: str) -> Self:
        """Convert a line from `format()`, without its line break."""
        seconds, outcome, rest = line.split("\t", 2)
        test, _, reason = rest.rpartition("\t")
        return cls(float(seconds), outcome, test, reason)


class Run(NamedTuple):
    """A finished pytest process."""

    title: str
    exit_code: int
    seconds: float
    results: Sequence[Result]


def read_results(path: Path) -> list[Result]:
    """Return the results in a file. Every worker reports a module that it could not collect."""
    return [Result.parse(line) for line in dict.fromkeys(path.read_text().splitlines())]


def summarize(runs: Sequence[Run], *, show_slowest: bool) -> Iterator[str]:
    """Yield the lines of a summary that fits on one screen, with the failures and totals last."""
    results = [result for run in runs for result in run.results]
    if show_slowest:
        for result in sorted(results, reverse=True)[:SLOWEST_SHOWN]:
            yield f"SLOW: {result.seconds:.0f} s {result.test}"
    failed = list(dict.fromkeys(result.test for result in results if result.outcome == "failed"))
    for test in failed[:MAX_FAILURES_SHOWN]:
        yield f"FAILED: {test}"
    if len(failed) > MAX_FAILURES_SHOWN:
        yield f"FAILED: {len(failed) - MAX_FAILURES_SHOWN} more"
    for run in runs:
        counts = Counter(result.outcome for result in run.results)
        totals = ", ".join(f"{count} {outcome}" for outcome, count in sorted(counts.items())) or "no tests"
        verdict = f"FAILED (exit code {run.exit_code})" if run.exit_code else "ok"
        yield f"{run.title}: {verdict}, {totals} in {run.seconds:.0f} s"
