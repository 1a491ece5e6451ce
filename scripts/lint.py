"""Run every static check, and fail if any of them fails: `python -m scripts.lint`."""

import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TESTS = {"DJANGO_SETTINGS_MODULE": "tests.settings"}
# A production environment, in which `check --deploy` must report no warnings.
PRODUCTION = {
    "ALLOWED_HOSTS": "hooks.example.com",
    "CACHE_URL": "rediscache://127.0.0.1:6379/1",
    "CELERY_BROKER_URL": "redis://127.0.0.1:6379/0",
    "DATABASE_URL": "postgres://webhooks:secret@127.0.0.1:5432/webhooks",
    "DEBUG": "false",
    "DJANGO_ALLOWED_HOSTS": "hooks.example.com",
    "DJANGO_SECRET_KEY": "Zk3v9-lint-only-0x7Qe5TnB2mWc8Ry1Lp6Ud4Hs0JfAgKi9Vo",
    "DJANGO_SETTINGS_MODULE": "project.settings",
    "WEBHOOKS_MASTER_KEYS": "bGludCBvbmx5OiB0aGlydHktdHdvIGJ5dGVzIGtleSE=",
}


@dataclass(frozen=True)
class Step:
    """A command from the virtual environment, and the environment variables to run it with."""

    title: str
    command: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)


STEPS = (
    Step("ruff check", ["ruff", "check", "."]),
    Step("ruff format", ["ruff", "format", "--check", "."]),
    Step("template format", ["djangofmt", "--check", "webhooks_app/templates", "project"]),
    Step("mypy", ["mypy"]),
    Step("import contracts", ["lint-imports"]),
    Step("translations complete", ["python", "-m", "scripts.translations", "--check"]),
    Step("documentation", ["python", "-m", "sphinx", "-q", "-E", "-W", "-c", "docs", ".", "build/docs"]),
    Step("references to the manual", ["python", "-m", "scripts.manual.references"]),
    Step(
        "migrations complete",
        ["python", "-m", "django", "makemigrations", "--check", "--dry-run"],
        TESTS,
    ),
    Step(
        "deployment checks",
        ["python", "manage.py", "check", "--deploy", "--fail-level", "WARNING"],
        PRODUCTION,
    ),
    Step(
        "OpenAPI schema",
        [
            *(
                "python",
                "-m",
                "django",
                "spectacular",
                "--generator-class",
                "webhooks_app.api.schema.Generator",
            ),
            *("--validate", "--fail-on-warn", "--file", os.devnull),
        ],
        TESTS,
    ),
)


def run_step(step: Step) -> bool:
    """Run a step, print its result and duration, and return whether it passed."""
    print(f"-- {step.title}\n", end="", flush=True)
    started = time.monotonic()
    program = Path(sys.executable).with_name(step.command[0])
    process = subprocess.run(
        [str(program), *step.command[1:]],
        cwd=ROOT,
        env={**os.environ, **step.environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    status = "FAILED" if process.returncode else "ok"
    seconds = time.monotonic() - started
    # A single write keeps the output of concurrent steps apart.
    print(f"{process.stdout}   {step.title}: {status} ({seconds:.1f} s)\n", end="", flush=True)
    return not process.returncode


def main() -> int:
    """Run every step and return the exit code."""
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        results = list(pool.map(run_step, STEPS))
    failed = [step.title for step, has_passed in zip(STEPS, results, strict=True) if not has_passed]
    print(
        f"lint: {len(STEPS) - len(failed)} of {len(STEPS)} passed",
        *(f"FAILED: {t}" for t in failed),
        sep="\n",
    )
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
