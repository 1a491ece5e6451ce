"""Each process has its own pool of broker connections."""

import os
import signal
from unittest.mock import Mock

from webhooks_app.destinations.broker import Connections


def test_fork_does_not_inherit_a_held_pool_lock():
    kept, connection_key = Connections(), Mock()
    connection_key.name = "whk_1:1"
    children: list[int] = []

    class Forking:
        """A connection that forks the process while the pool's lock is held."""

        def is_quiet(self) -> bool:
            if (child := os.fork()) == 0:  # pragma: no cover
                signal.alarm(5)
                os._exit(kept.take(connection_key, lambda: self) is not self)
            children.append(child)
            return True

        def close(self) -> None:
            """Do nothing."""

    first = Forking()
    kept.give_back(connection_key, first)
    assert kept.take(connection_key, Mock()) is first
    assert os.waitstatus_to_exitcode(os.waitpid(children[0], 0)[1]) == 0
