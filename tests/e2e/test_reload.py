"""`webhooks_run --reload` follows a developer's edits, and stops without leaving a process behind."""

import os
import signal

import pytest

from tests.support.net.receiver import Reply
from tests.support.timeouts import TIMEOUT_SECONDS

from .invariants import check
from .project_releases import Release
from .run_command import RunCommand

WAITING = "It starts again when you save a file."


class ReloadingCommand(RunCommand):
    def command(self):
        return [*super().command(), "--reload"]


@pytest.fixture
def project(stage):
    stage.choice.webhooks["QUEUE"] = "poll"
    stage.endpoint()
    return Release(stage, "project", "The customer has paid.")


@pytest.fixture
def command(stage, project):
    command = ReloadingCommand(stage.folder, stage.choice, environment=project.environment)
    stage.keep(command)
    stage.workers.append(command)
    return command.start()


def append(path, line):
    with path.open("a") as file:
        file.write(f"\n{line}\n")


def wait_for_message(stage, command, text, count):
    stage.until(lambda: command.text().count(text) >= count, f"{count} times {text!r}")


def assert_no_process_is_left(command):
    assert command.wait(TIMEOUT_SECONDS) == 0
    with pytest.raises(ProcessLookupError):
        os.killpg(command.pid, 0)


def test_changed_setting_applies_after_the_open_request_has_finished(stage, project, command):
    stage.receiver.on("a", Reply(delay=2.5))
    events = stage.emit()
    stage.until(lambda: stage.receiver.count("a") == 1, "the request is open")

    append(project.folder / "settings.py", 'WEBHOOKS["PRODUCT_NAME"] = "Edited"')

    wait_for_message(stage, command, command.ready_mark, 2)
    events += stage.emit()
    stage.settle()
    assert ["Edited" in post.headers["user-agent"] for post in stage.receiver.posts] == [False, True]
    assert check(stage.receiver.posts, events, endpoints=1).attempts == 2


def test_worker_returns_when_an_error_is_corrected(stage, project, command):
    append(project.folder / "settings.py", "import added.module")
    wait_for_message(stage, command, WAITING, 1)
    package = project.folder / "added"
    package.mkdir()
    (package / "module.py").write_text("def broken(:")
    wait_for_message(stage, command, WAITING, 2)
    assert command.said("SyntaxError")
    events = stage.emit()

    (package / "module.py").write_text("")

    stage.settle()
    assert check(stage.receiver.posts, events, endpoints=1).attempts == 1
    append(project.folder / "shop/apps.py", "def broken(:")
    wait_for_message(stage, command, WAITING, 3)
    command.terminate()
    assert_no_process_is_left(command)


# A terminal sends Ctrl+C to the whole process group.
@pytest.mark.parametrize(("send", "number"), [(os.kill, signal.SIGTERM), (os.killpg, signal.SIGINT)])
def test_stop_waits_for_a_quick_request_but_not_for_a_hanging_one(stage, command, send, number):
    stage.endpoint("hanging", policy_overrides={"total_timeout": 30})
    stage.receiver.on("a", Reply(delay=1))
    stage.receiver.on("hanging", Reply(delay=25))
    stage.emit()
    stage.until(lambda: len(stage.receiver.posts) == 2, "both requests are open")

    send(command.pid, number)

    assert_no_process_is_left(command)
    assert sorted(stage.rows("SELECT state, attempts FROM webhooks_app_delivery")) == [
        ("delivered", 1),
        ("pending", 0),
    ]
    assert not command.said("Traceback")
