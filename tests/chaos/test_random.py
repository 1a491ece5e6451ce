"""Random failures under load cause no lost events, spurious events or duplicate sequence numbers.

CHAOS_SECONDS   how long to break things (default 60)
CHAOS_SEED      repeats the order of failures of an earlier run, though not its timing
"""

import os

from tests.chaos.scenario import run_scenario
from tests.e2e.broker import Broker


def test_invariants_hold_under_random_failures(make_stage, own_redis, own_postgres, capsys):
    stage = make_stage(Broker(own_redis.url), postgres=own_postgres.url)
    seconds = float(os.environ.get("CHAOS_SECONDS") or 60)
    with capsys.disabled():
        run_scenario(stage, own_redis, own_postgres, seconds=seconds, workers=3, concurrency=2)
