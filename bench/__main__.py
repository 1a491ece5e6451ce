"""The command line of the benchmarks. Run `python -m bench --help` for the options."""

import argparse
import contextlib
import json
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from bench import comparison
from bench.benchmarks import ROWS, SOAK_SECONDS, Run
from bench.processes import ROOT
from bench.runner import run_benchmark
from bench.servers import PACKAGES, start_servers
from scripts.services import install_missing

RESULTS = Path(__file__).with_name("results")
MIN_SOAK_SECONDS = 20
MIN_EVENTS = 10_000
Measure = Callable[[str], Iterator[dict[str, Any]]]


def parse_arguments(arguments: Sequence[str]) -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(
        prog="python -m bench", description="Run benchmarks and print JSON lines."
    )
    parser.add_argument("--quick", action="store_true", help="use smaller workloads")
    parser.add_argument("--only", action="append", metavar="NAME", help=f"one of: {', '.join(ROWS)}")
    parser.add_argument("--repeat", type=int, default=1, metavar="N", help="run each benchmark N times")
    parser.add_argument(
        "--duration",
        type=int,
        default=SOAK_SECONDS,
        metavar="SECONDS",
        help="the length of the soak and backup benchmarks (default: %(default)s)",
    )
    parser.add_argument(
        "--events",
        type=int,
        default=0,
        metavar="N",
        help="the size of the long_history benchmark (default: 5000000, or 50000 with --quick)",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--profile", action="store_true", help="sample the worker with py-spy, if installed")
    mode.add_argument("--against", metavar="REVISION", help="alternate with a git revision and print ratios")
    options = parser.parse_args(arguments)
    for name in options.only or ():
        if name not in ROWS:
            parser.error(f"unknown benchmark {name}; choose from: {', '.join(ROWS)}")
    if options.repeat < 1:
        parser.error("--repeat must be at least 1")
    if options.duration < MIN_SOAK_SECONDS:
        parser.error(f"--duration must be at least {MIN_SOAK_SECONDS} seconds")
    if options.events and options.events < MIN_EVENTS:
        parser.error(f"--events must be at least {MIN_EVENTS}")
    if options.against and not comparison.is_revision(options.against):
        parser.error(f"{options.against} is not a revision of this git repository")
    return options


def main(arguments: Sequence[str]) -> int:
    """Run the benchmarks.

    A missed target is reported but is not an error, because the machine may be busy.
    """
    options = parse_arguments(arguments)
    names = options.only or [
        name for name, row in ROWS.items() if row.by_default and (row.in_quick or not options.quick)
    ]
    if install_missing([*PACKAGES, *(package for name in names for package in ROWS[name].packages)]):
        return 1
    missed, failed = [], []
    with (_start_comparison if options.against else _start_run)(options) as measure:
        for name in names:
            try:
                for result in measure(name):
                    _print_and_save(result)
                    missed += [f"{result['name']}: {target}" for target in result.get("missed", ())]
            except Exception:  # Continue with the other benchmarks.
                traceback.print_exc()
                failed.append(name)
    for text in missed:
        print(f"target missed: {text}", file=sys.stderr)
    for name in failed:
        print(f"NOT MEASURED: {name}", file=sys.stderr)
    return 1 if failed else 0


@contextlib.contextmanager
def _start_run(options: argparse.Namespace) -> Iterator[Measure]:
    with start_servers() as servers:
        run = Run(
            servers,
            quick=options.quick,
            profile=options.profile,
            soak_seconds=options.duration,
            events=options.events,
        )

        def measure(name: str) -> Iterator[dict[str, Any]]:
            for _ in range(options.repeat):
                yield from run_benchmark(name, run)

        yield measure


@contextlib.contextmanager
def _start_comparison(options: argparse.Namespace) -> Iterator[Measure]:
    arguments = [
        f"--duration={options.duration}",
        f"--events={options.events}",
        *(["--quick"] if options.quick else []),
    ]
    with (
        comparison.export_revision(options.against) as exported,
        comparison.start_runner(exported, arguments) as previous,
        comparison.start_runner(ROOT, arguments) as current,
    ):

        def measure(name: str) -> Iterator[dict[str, Any]]:
            for summary in comparison.compare(
                name, current, previous, revision=options.against, repeat=options.repeat
            ):
                print(comparison.format_table(summary), file=sys.stderr)
                yield summary

        yield measure


def _print_and_save(result: dict[str, Any]) -> None:
    line = json.dumps(result)
    print(line, flush=True)
    RESULTS.mkdir(exist_ok=True)
    with (RESULTS / f"{time.strftime('%Y-%m-%d')}.jsonl").open("a") as file:
        file.write(line + "\n")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
