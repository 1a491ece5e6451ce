"""Rules for property tests.

They generate the same examples in every run, regardless of test order and machine load. A property test fails
if one of its assertions is not reached by any example.
"""

import ast
import functools
import inspect
import sys
import textwrap
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings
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
    """Ignore two false warnings of Hypothesis."""
    # Hypothesis looks for the references to its own generator, and cannot see them after `gc.freeze()`.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")
    # Any thread can cause this warning by calling `random`, as Kafka clients do to reconnect.
    config.addinivalue_line("filterwarnings", "ignore:Do not use the `random` module inside strategies")


@pytest.fixture(scope="session", autouse=True)
def no_collected_constants() -> Iterator[None]:
    """Stop Hypothesis from using constants in imported modules, which depend on the tests that ran before."""
    with pytest.MonkeyPatch.context() as patch:
        if settings().derandomize:
            patch.setattr(providers, "_get_local_constants", Constants)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Iterator[None]:
    """Fail a property test that has passed without reaching all of its assertions."""
    if not is_hypothesis_test(pyfuncitem.obj) or not hasattr(pyfuncitem.obj, "hypothesis"):
        return (yield)
    handle = pyfuncitem.obj.hypothesis
    test = handle.inner_test
    unreached = _list_assertions(test)
    handle.inner_test = _remove_reached(test, unreached)
    try:
        result = yield
    finally:
        handle.inner_test = test
    if unreached:
        lines = ", ".join(str(assertion.start) for assertion in unreached)
        pytest.fail(f"No example reached the assertion on line {lines}.", pytrace=False)
    return result


def _list_assertions(test) -> list[range]:
    """Return the line numbers of each `assert` statement and `pytest.raises()` call in a function."""
    lines, first_line = inspect.getsourcelines(test)
    tree = ast.increment_lineno(ast.parse(textwrap.dedent("".join(lines))), first_line - 1)
    return [
        range(node.lineno, node.end_lineno + 1)
        for node in ast.walk(tree)
        if isinstance(node, ast.Assert)
        or (isinstance(node, ast.Call) and ast.unparse(node.func) == "pytest.raises")
    ]


def _remove_reached(test, unreached: list[range]):
    """Wrap a test so that its examples are traced until they have emptied `unreached`."""
    filename = inspect.unwrap(test).__code__.co_filename

    def trace(frame, event, _):
        if frame.f_code.co_filename != filename:
            return None
        if event == "line":
            unreached[:] = [lines for lines in unreached if frame.f_lineno not in lines]
        return trace

    @functools.wraps(test)
    def run_example(*args, **kwargs):
        if not unreached:
            return test(*args, **kwargs)
        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            return test(*args, **kwargs)
        finally:
            sys.settrace(previous)

    return run_example
