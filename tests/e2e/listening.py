"""Run `webhooks_run` with polls that are too rare to deliver anything while it listens."""

import sys
import time

from tests.e2e.run_command import RunCommand

RARE_POLLS = {
    "webhooks_app.management.commands.webhooks_run:DEFAULT_POLL_SECONDS": 600.0,
    "webhooks_app.worker.loop:SWEEP_INTERVAL_SECONDS": 600.0,
}
LISTENERS = "FROM pg_stat_activity WHERE datname = current_database() AND query = 'LISTEN webhooks_app'"


class DefaultRunCommand(RunCommand):
    def command(self):
        return [sys.executable, "-m", "tests.e2e.manage", "webhooks_run"]


def start_worker(stage, constants=RARE_POLLS):
    stage.choice.constants |= constants
    command = DefaultRunCommand(stage.folder, stage.choice)
    stage.keep(command)
    stage.workers.append(command)
    return command.start()


def wait_for_listener(stage):
    stage.until(lambda: stage.value(f"SELECT count(*) {LISTENERS}") == 1, "the worker listens")


def deliver_one_at_a_time(stage, count=3):
    events = []
    for _ in range(count):
        time.sleep(0.2)  # The worker has finished the passes that follow an event.
        events += stage.emit()
        stage.settle()
    return events
