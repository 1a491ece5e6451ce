"""Each process has its own pool of broker connections."""

import os
import signal
from dataclasses import replace
from unittest.mock import Mock

import pytest

from webhooks_app.core.addresses.ssrf import Target
from webhooks_app.destinations.broker import Connections, Place
from webhooks_app.net.request import Certificates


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


@pytest.mark.parametrize(
    "change",
    [
        {"target": Target("rediss", "new.example.com", 6380, "/orders")},
        {"target": Target("rediss", "old.example.com", 6380, "/orders?db=2")},
        {"certificates": Certificates(trusted="another authority")},
    ],
)
def test_connection_is_not_reused_for_other_settings_with_the_same_revision(change):
    """A database that has lost a change gives its revision to the next one."""
    target = Target("rediss", "old.example.com", 6380, "/orders")
    place = Place(name="whk_1:2", target=target, path="orders", options={})
    pool = Connections()
    connection = Mock()
    pool.give_back(place, connection)
    assert pool.take(replace(place, **change), Mock) is not connection
    assert pool.take(replace(place), Mock) is connection
