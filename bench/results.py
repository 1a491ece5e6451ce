"""Benchmark results, their targets and their JSON output."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Target:
    """A lower or upper bound for one metric."""

    metric: str
    bound: float
    at_least: bool

    def __str__(self) -> str:
        return f"{self.metric} {'>=' if self.at_least else '<='} {self.bound:g}"

    def is_reached(self, metrics: dict[str, Any]) -> bool:
        """Return whether the metric is present and within the bound."""
        value = metrics.get(self.metric)
        if value is None:
            return False
        return bool(value >= self.bound if self.at_least else value <= self.bound)


def at_least(metric: str, bound: float) -> Target:
    """Return a target with an inclusive lower bound."""
    return Target(metric, bound, True)


def at_most(metric: str, bound: float) -> Target:
    """Return a target with an inclusive upper bound."""
    return Target(metric, bound, False)


@dataclass(frozen=True, slots=True)
class Result:
    """The metrics and targets of one benchmark."""

    name: str
    metrics: dict[str, Any]
    targets: tuple[Target, ...] = ()

    @property
    def missed(self) -> list[str]:
        """The targets that were not reached."""
        return [str(target) for target in self.targets if not target.is_reached(self.metrics)]

    def as_dict(self) -> dict[str, Any]:
        """Return the result in the form that is printed as JSON."""
        verdict: dict[str, Any] = {"target": "; ".join(map(str, self.targets))}
        if self.targets:
            verdict |= {"reached": not self.missed, "missed": self.missed}
        return {"name": self.name, **self.metrics, **verdict}
