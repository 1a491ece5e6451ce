"""The demo's entry point: `python -m project.demo FOLDER WEB_PORT RECEIVER_PORT DEAD_PORT [--once]`.

`manage.py webhooks_demo` prepares the directory and the environment, and then runs this module.
"""

import argparse
import shutil
import signal
import sys
from pathlib import Path
from typing import Any, NoReturn

import django

from project.demo.environment import Run
from project.demo.processes import ProcessDied, Processes
from project.demo.screen import Screen
from project.demo.waiting import STEP_TIMEOUT_SECONDS, DemoTimeout

EXIT_INTERRUPTED = 130
LOG_LINES = 15


def main() -> int:
    """Run the demo and return its exit status."""
    run, once = _parse_arguments()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _raise_interrupt)
    if once:
        signal.signal(signal.SIGALRM, _raise_timeout)
        signal.alarm(STEP_TIMEOUT_SECONDS)
    screen = Screen()
    try:
        django.setup()
        from project.demo.runner import run_demo

        with Processes(run) as processes:
            return 0 if run_demo(run, processes, screen, once=once) else 1
    except KeyboardInterrupt:
        screen.end_progress()
        screen.write_line("Stopped all demo processes.")
        return EXIT_INTERRUPTED if once else 0
    except (DemoTimeout, ProcessDied, OSError) as error:
        screen.end_progress()
        screen.write_line(f"The demo failed: {error}")
        for log in sorted(run.folder.glob("*.log")):
            screen.write_line(f"\n{log.name}:\n{_read_tail(log)}")
        return 1
    finally:
        shutil.rmtree(run.folder, ignore_errors=True)


def _parse_arguments() -> tuple[Run, bool]:
    parser = argparse.ArgumentParser(prog="project.demo")
    parser.add_argument("folder", type=Path)
    for name in ("web_port", "receiver_port", "dead_port"):
        parser.add_argument(name, type=int)
    parser.add_argument("--once", action="store_true")
    args = parser.parse_args()
    return Run(args.folder, args.web_port, args.receiver_port, args.dead_port), args.once


def _read_tail(log: Path) -> str:
    return "\n".join(log.read_text(errors="replace").splitlines()[-LOG_LINES:])


def _raise_timeout(number: int, frame: Any) -> NoReturn:
    raise DemoTimeout(f"a step did not finish within {STEP_TIMEOUT_SECONDS} seconds")


def _raise_interrupt(number: int, frame: Any) -> NoReturn:
    raise KeyboardInterrupt


if __name__ == "__main__":
    sys.exit(main())
