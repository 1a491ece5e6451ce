"""Run `webhooks_run` as a separate process."""

import sys

from tests.e2e.processes import Process


class RunCommand(Process):
    """manage.py webhooks_run."""

    name = "run"
    ready_mark = "Delivering webhooks"

    def command(self):
        return [sys.executable, "-m", "tests.e2e.manage", "webhooks_run", "--interval", "0.05"]


def run_command(stage):
    command = RunCommand(stage.folder, stage.choice)
    stage.keep(command)
    stage.workers.append(command)
    return command.start()
