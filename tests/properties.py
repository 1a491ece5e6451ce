"""Make property tests generate the same examples in every run, regardless of test order and machine load."""

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

settings.register_profile(
    "repeatable", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile(
    "explore", settings.get_profile("repeatable"), derandomize=False, max_examples=2_000
)
settings.load_profile("repeatable")


def pytest_configure(config: pytest.Config) -> None:
    """Ignore a warning that any thread can cause by calling `random`, as Kafka clients do to reconnect."""
    config.addinivalue_line("filterwarnings", "ignore:Do not use the `random` module inside strategies")


@pytest.fixture(scope="session", autouse=True)
def no_collected_constants() -> Iterator[None]:
    """Stop Hypothesis from using constants in imported modules, which depend on the tests that ran before."""
    with pytest.MonkeyPatch.context() as patch:
        if settings().derandomize:
            patch.setattr(providers, "_get_local_constants", Constants)
        yield
