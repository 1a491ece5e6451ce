"""Run a command in a child process, and restart that process when the project's code changes.

Django's `run_with_reloader()` kills its child without a graceful shutdown, and survives a syntax error only
under `runserver`. Here, the reloader runs in the parent, which never imports the changed code.
"""

import os
import site
import subprocess
import sysconfig
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Final

from django.conf import settings
from django.utils import autoreload

CHILD_VARIABLE: Final = "WEBHOOKS_RELOADER_CHILD"
# After this time, a child that is still shutting down is killed.
SHUTDOWN_SECONDS: Final = 5.0


class _ProjectReloader(autoreload.StatReloader):
    """Also watches the project's modules that only the child imports, including new ones."""

    def __init__(self) -> None:
        super().__init__()
        with suppress(Exception):  # The child reports the error.
            import_module(settings.ROOT_URLCONF)
        libraries = [sysconfig.get_path("stdlib"), site.getusersitepackages(), *site.getsitepackages()]
        library_folders = {Path(library).resolve() for library in libraries}
        folders = {path.parent for path in autoreload.iter_all_python_module_files()}
        self._project_folders = {
            folder for folder in folders if library_folders.isdisjoint([folder, *folder.parents])
        }
        autoreload.autoreload_started.send(sender=self)
        self._times = dict(self.snapshot_files())

    def watched_files(self, include_globs: bool = True) -> Iterator[Path]:
        yield from super().watched_files(include_globs)
        for folder in self._project_folders:
            yield from self._find_modules(folder)

    def _find_modules(self, folder: Path) -> Iterator[Path]:
        # Only folders with code are searched, because a project's folder can also contain its uploads.
        with suppress(OSError):  # Switching branches can remove the folder.
            yield from folder.glob("[!.]*.py")
            subfolders = {module.parent for module in folder.glob("[!.]*/*.py")}
            for subfolder in subfolders - self._project_folders:
                yield from self._find_modules(subfolder)

    def find_change(self) -> Path | None:
        """Return a file that was changed, added or removed since the last call, and needs a restart."""
        previous_times = self._times
        self._times = dict(self.snapshot_files())
        for path, _ in self._times.items() ^ previous_times.items():
            # Django's receivers return True for templates and translations.
            results = autoreload.file_changed.send(sender=self, file_path=path)
            if not any(is_handled for _, is_handled in results):
                return path
        return None


def is_child() -> bool:
    """Return whether `run_with_restarts()` has started this process."""
    return CHILD_VARIABLE in os.environ


def run_with_restarts(stop: threading.Event, report: Callable[[str], None]) -> None:
    """Run this process's command line in a child until `stop` is set, and restart it after each change."""
    reloader = _ProjectReloader()
    while not stop.is_set():
        with _run_child(report) as child:
            has_exited = False
            while not stop.wait(reloader.SLEEP_TIME):
                if path := reloader.find_change():
                    report(f"{path} changed. Restarting the worker.")
                    break
                if not has_exited and child.poll() is not None:
                    has_exited = True
                    report("The worker has stopped. It starts again when you save a file.")


@contextmanager
def _run_child(report: Callable[[str], None]) -> Iterator[subprocess.Popen[bytes]]:
    environment = {**os.environ, CHILD_VARIABLE: "1"}
    child = subprocess.Popen(autoreload.get_child_arguments(), env=environment)  # noqa: S603 - our own command
    try:
        yield child
    finally:
        child.terminate()
        try:
            child.wait(SHUTDOWN_SECONDS)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()
            report(
                f"The worker was killed after {SHUTDOWN_SECONDS:g} s. Its open requests will be sent again."
            )
        autoreload.ensure_echo_on()  # A debugger in the child can leave the terminal's echo off.
