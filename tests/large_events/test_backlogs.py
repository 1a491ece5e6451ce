"""A worker delivers backlogs of large events within its memory and CPU time. `GRID=full` runs all cells.

Pass `-rP` to see the outcomes.
"""

import os
from contextlib import closing

import pytest

from tests.e2e.broker import redis_broker
from tests.e2e.conftest import make_stage
from tests.support.net.servers import Authority
from webhooks_app.worker.process import raise_file_limit

from .cells import CELLS, SMALL, SMALL_CONTAINER
from .receiver import Receiver
from .running import DOMAIN, HANGING_SECONDS, run_cell

__all__ = ["make_stage"]

pytestmark = pytest.mark.e2e

MAX_MIB = 400
# With hundreds of hanging hosts, libcurl keeps the most requests open.
WORST_CASE_MIB = 450


@pytest.mark.parametrize("cell", CELLS if os.environ.get("GRID") == "full" else [SMALL], ids=str)
def test_worker_starts_only_what_it_can_finish(cell, make_stage, redis_url, tmp_path):
    raise_file_limit()
    authority = Authority(tmp_path)
    drains = cell in (SMALL, SMALL_CONTAINER)
    with closing(Receiver(authority.context(f"*.{DOMAIN}"), offers_http2=cell.protocol == "h2")) as receiver:
        stage = make_stage(
            redis_broker(redis_url),
            TRANSPORT=cell.transport,
            CA_BUNDLE=str(authority.bundle),
            POLICY_BOUNDS={"max_total_timeout": HANGING_SECONDS},
            EXTRA_PORTS=[receiver.port],
            STATIC_HOSTS={f"*.{DOMAIN}": ["127.0.0.1"]},
        )
        outcome = run_cell(cell, stage, receiver, drains=drains)
        stage.close()
    print(cell, outcome)
    is_worst_case = (cell.endpoints, cell.receiver, cell.transport) == (600, "hanging", "curl")
    assert outcome.peak_mib < (WORST_CASE_MIB if is_worst_case else MAX_MIB)
    assert sum(outcome.failures.values()) <= outcome.attempts / 100
    assert (outcome.idle_periods, outcome.duplicates, outcome.held) == (0, 0, [])
    assert outcome.arrived == outcome.events or not drains
