"""Step 4 of the path: write down what happened, in one short transaction fenced by the lease's token.

Lock order: endpoint states by id, then deliveries, then storage quotas, then attempts. Whoever finds its
token gone records nothing: the claim lapsed and another worker has it.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from random import random
from typing import Any

from ...core.health import next_latency
from ...core.states import PENDING
from ...db.dialect import Dialect
from ...db.transactions import Tx, run_transaction
from ...models import EndpointState
from ...models.delivery import KEEP_FAILURE_TIME
from ..admission import Gate
from ..lease.probes import bring_back
from ..limits import give_back as give_back_tokens
from ..operational_events import write_changes, write_given_up
from ..ordering import promote
from ..scheduling import end_claim, next_look
from ..states import EPOCH, States, lock_states
from ..work import ClaimedDelivery, Done, Ended, HealthChange, Lease
from .attempts import count_attempts, insert_attempts
from .evidence import append_evidence
from .outcomes import JudgedAttempt, apply_outcomes, judge
from .receipts import end_waiting, take_waiting

# How long a delivery waits whose body's database did not answer.
AWAY = timedelta(seconds=10)


@dataclass(slots=True)
class Recorded:
    """What a record wrote: attempts, deliveries that ended, changes of endpoints.

    `events`: the sender's own events wait for fan-out. `more`: something may be sent already. `kept` was not
    written: somebody has the state rows of these endpoints locked. `reported` are probes.
    """

    attempts: list[JudgedAttempt] = field(default_factory=list)
    released: int = 0
    ended: list[Ended] = field(default_factory=list)
    changes: list[HealthChange] = field(default_factory=list)
    events: bool = False
    more: bool = False
    kept: list[Done] = field(default_factory=list)
    reported: set[int] = field(default_factory=set)


def record(alias: str, lease: Lease, done: Sequence[Done]) -> Recorded:
    """Record what became of deliveries; those that were not attempted are given back.

    These use no attempt and are due again at once.

    Args:
        alias: the delivery database.
        lease: the claim they belong to.

    Returns:
        Recorded; deliveries whose claim was taken over are in none of its lists.
    """
    released = [each for each in done if each.sent is None]
    finished = sorted((each for each in done if each.sent is not None), key=lambda each: each.delivery.id)
    together = random()  # what went together is repeated together
    judged = []
    for each in finished:
        gate = lease.gates[each.delivery.endpoint_id]
        judged.append(judge(each, gate, chance=together if gate.gathers is not None else random()))
    recorded = run_transaction(alias, lambda tx: _record(tx, lease, judged, released), skip_locked=True)
    # Not before the commit: what is undone has not reported.
    lease.reported |= recorded.reported
    return recorded


def give_back(alias: str, lease: Lease) -> None:
    """Release a whole claim that could not be sent; its deliveries come due again in a moment."""
    unsent = [Done(delivery, None, None, lease.claimed_at) for delivery in (*lease.deliveries, *lease.lost)]
    record(alias, lease, unsent)


def _record(tx: Tx, lease: Lease, judged: Sequence[JudgedAttempt], released: Sequence[Done]) -> Recorded:
    endpoint_ids = {each.delivery.endpoint_id for each in judged} | {
        done.delivery.endpoint_id for done in released
    }
    states = lock_states(tx, endpoint_ids)
    # With `skip` the missing are locked by somebody, else they were pruned with all that they had.
    missing = endpoint_ids - states.rows.keys()
    kept = [
        done for done in (*(each.done for each in judged), *released) if done.delivery.endpoint_id in missing
    ]
    judged = [each for each in judged if each.delivery.endpoint_id not in missing]
    released = [done for done in released if done.delivery.endpoint_id not in missing]
    written = _update_deliveries(
        tx, lease, [each for each in judged if not each.delivery.is_ping], states.now
    )
    mine = [each for each in judged if each.delivery.id in written or _reports(each, lease, states)]
    recorded = Recorded(attempts=mine, kept=kept if tx.skip else [])
    recorded.released = _release(states, lease, released)
    follow_up(states, lease, recorded, released)
    end_waiting(tx, lease, mine)
    full = insert_attempts(tx, lease, mine, states.now)
    append_evidence(tx, lease, mine, states.now)
    count_attempts(tx, lease, mine, states.now, over_quota=full)
    recorded.ended += take_waiting(tx, lease, mine, states.now)
    return recorded


def _reports(each: JudgedAttempt, lease: Lease, states: States) -> bool:
    """Whether it is a ping of the lease that holds its endpoint's probe."""
    return each.delivery.is_ping and states.rows[each.delivery.endpoint_id].probe_token == lease.token


def _update_deliveries(tx: Tx, lease: Lease, judged: Sequence[JudgedAttempt], now: datetime) -> set[int]:
    delivered = [each.delivery.id for each in judged if each.succeeded]
    others = [each for each in judged if not each.succeeded]
    kept: set[int] = set()
    if delivered:
        condition, ids = tx.dialect.among("id", delivered)
        moment = tx.dialect.time(now)
        tx.execute(_DELIVERED.format(condition), [moment, moment, *ids, tx.dialect.uuid(lease.token)])
        kept.update(row[0] for row in tx.rows())
    if others:
        item, values = tx.dialect.values(_OTHER_TYPES, [_other(each, tx.dialect, now) for each in others])
        condition, ids = tx.dialect.among("id", [each.delivery.id for each in others])
        tx.execute(_OTHERS.format(item, condition), [*values, *ids, tx.dialect.uuid(lease.token)])
        kept.update(row[0] for row in tx.rows())
    return kept


_DELIVERED = f"""UPDATE webhooks_app_delivery SET state = 'delivered', attempts = attempts + 1, lapses = 0,
lease_token = NULL, lease_until = NULL, due_at = NULL, last_error = '', finished_at = %s,
first_delivered_at = COALESCE(first_delivered_at, %s), {KEEP_FAILURE_TIME}
WHERE {{}} AND lease_token = %s RETURNING id"""

_OTHER_TYPES = {
    "delivery": "bigint",
    "new_state": "text",
    "error": "text",
    "due": "timestamptz",
    "new_step": "int",
    "new_deferrals": "int",
    "ended": "timestamptz",
    "scheduled": "boolean",
}
# Retries get a priority of their own: a backlog of them neither starves new events nor is starved by them.
# A failed attempt outside the schedule changes only the number of attempts and, for a probe, `due_at`.
# The ids are named twice: with the join alone, young statistics make PostgreSQL read the whole table.
_OTHERS = """UPDATE webhooks_app_delivery SET attempts = attempts + 1, lapses = 0,
lease_token = NULL, lease_until = NULL,
state = CASE WHEN v.scheduled THEN v.new_state ELSE state END,
due_at = CASE WHEN v.scheduled THEN v.due ELSE COALESCE(v.due, due_at) END,
last_error = CASE WHEN v.scheduled THEN v.error ELSE last_error END,
step = v.new_step, deferrals = v.new_deferrals,
finished_at = CASE WHEN v.scheduled THEN v.ended ELSE finished_at END,
priority = CASE WHEN priority = 0 AND v.scheduled THEN 1 ELSE priority END
FROM {} WHERE id = v.delivery AND {} AND lease_token = %s RETURNING id"""


def _other(each: JudgedAttempt, dialect: Dialect, now: datetime) -> tuple[Any, ...]:
    outcome = each.outcome
    ended = None if outcome.state == PENDING else now
    return (
        each.delivery.id,
        str(outcome.state),
        outcome.error,
        dialect.time(None if each.ends else each.due_at),
        outcome.step,
        outcome.deferrals,
        dialect.time(ended),
        each.delivery.trigger == "schedule" or each.ends,
    )


def _release(states: States, lease: Lease, released: Sequence[Done]) -> int:
    # A body that cannot be read just now waits a little, lest it take the place of those that can, for ever.
    waits = {
        done.delivery.id for done in released if done.payload is None and done.delivery.trigger != "manual"
    }
    ready = {done.delivery.id for done in released} - waits
    mine = _give_back(states.tx, lease, ready, None) | _give_back(states.tx, lease, waits, states.now + AWAY)
    # What somebody else has claimed since has taken tokens of its own; an attempt on request took none.
    took = [
        done.delivery for done in released if done.delivery.id in mine and done.delivery.trigger != "manual"
    ]
    give_back_tokens(states.tx, lease, took, states.rows)
    return len(mine)


def _give_back(tx: Tx, lease: Lease, ids: Collection[int], due_at: datetime | None) -> set[int]:
    """Release the claims that this lease still holds; return the keys of their deliveries."""
    if not ids:
        return set()
    condition, values = tx.dialect.among("id", sorted(ids))
    tx.execute(
        f"""UPDATE webhooks_app_delivery SET lease_token = NULL, lease_until = NULL,
        due_at = COALESCE(%s, due_at) WHERE {condition} AND lease_token = %s RETURNING id""",
        [tx.dialect.time(due_at), *values, tx.dialect.uuid(lease.token)],
    )
    return {row[0] for row in tx.rows()}


# After these there is something to send to the endpoint at once.
_LETS_GO = ("webhook.breaker_closed", "webhook.breaker_half_opened")


def follow_up(states: States, lease: Lease, recorded: Recorded, released: Sequence[Done]) -> None:
    """Do what the outcomes mean for the endpoints, and set their alarms."""
    tx, now, attempts = states.tx, states.now, recorded.attempts
    deliveries = [*(each.delivery for each in attempts), *(done.delivery for done in released)]
    for key, outcomes in _by_endpoint(attempts).items():
        state, gate = states.rows[key], lease.gates[key]
        _count(state, outcomes, now)
        probing = state.probe_token == lease.token
        recorded.changes += apply_outcomes(state, gate, outcomes, probing=probing, now=now)
    _finish_probes(
        states, lease, recorded, [delivery for delivery in deliveries if delivery.trigger == "probe"]
    )
    recorded.ended = [
        Ended.of(each.delivery, str(each.outcome.state), each.outcome.error, each.delivery.number)
        for each in attempts
        if each.ends
    ]
    write_changes(tx, recorded.changes, now)
    for key in write_given_up(tx, recorded.ended, now) & states.rows.keys():
        _wait_for(states.rows[key], now)
    recorded.events = bool(recorded.changes or recorded.ended)
    well = {change.endpoint_id for change in recorded.changes if change.kind in _LETS_GO}
    bring_back(tx, {key: lease.gates[key].policy for key in sorted(well)}, now)
    well |= promote(
        tx,
        {(delivery.endpoint_id, delivery.lane) for delivery in deliveries if delivery.lane is not None},
        now,
    )
    for key in well:
        _wait_for(states.rows[key], now)
    for each in attempts:
        if not (each.succeeded or each.ends or each.delivery.is_ping):
            _wait_for(states.rows[each.delivery.endpoint_id], each.due_at or _moment(each.delivery.due))
    for done in released:
        _wait_for(states.rows[done.delivery.endpoint_id], _moment(done.delivery.due))
    _set_alarms(states, lease, recorded, deliveries)
    successes = {each.delivery.endpoint_id for each in attempts if each.outcome.health == "success"}
    note_secret_use(tx, [lease.gates[key] for key in sorted(successes)], now)


def _by_endpoint(judged: Sequence[JudgedAttempt]) -> dict[int, list[JudgedAttempt]]:
    grouped: dict[int, list[JudgedAttempt]] = {}
    for each in sorted(judged, key=lambda one: one.done.finished_at):
        grouped.setdefault(each.delivery.endpoint_id, []).append(each)
    return grouped


def _count(state: EndpointState, outcomes: Sequence[JudgedAttempt], now: datetime) -> None:
    """Add outcomes to the counters of their endpoint.

    Those of an earlier life are counted, but another URL may have answered them: they say nothing of this
    one.
    """
    for each in outcomes:
        is_late = each.delivery.generation != state.generation
        if not is_late and (each.result.http_status is not None or each.succeeded or each.pace == "silent"):
            state.latency_ms = next_latency(state.latency_ms, each.result.duration_ms)
        if each.delivery.is_ping or each.awaits:  # it is counted once its receipt is there
            continue
        if each.succeeded:
            state.delivered += 1
            if not is_late:
                state.last_success_at = now
        elif each.ends:
            state.failed += 1
            state.dead_lettered += 1
        elif each.delivery.trigger == "schedule":
            state.retried += 1


def _finish_probes(
    states: States, lease: Lease, recorded: Recorded, deliveries: Sequence[ClaimedDelivery]
) -> None:
    """Let the next round of probes go once every probe of this one has reported."""
    recorded.reported = {delivery.id for delivery in deliveries}
    reported = lease.reported | recorded.reported
    for key in {delivery.endpoint_id for delivery in deliveries}:
        state, round_ = (
            states.rows[key],
            {delivery.id for delivery in lease.deliveries if delivery.endpoint_id == key},
        )
        if state.probe_token == lease.token and round_ <= reported:
            state.probe_token = state.probe_until = None


def _moment(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)


def _wait_for(state: EndpointState, at: datetime | None) -> None:
    """Note that a delivery of the endpoint is due at a moment; None: it is not known."""
    if at is None or state.due_at is None or at < state.due_at:
        state.due_at = at or EPOCH


def _set_alarms(
    states: States, lease: Lease, recorded: Recorded, deliveries: Sequence[ClaimedDelivery]
) -> None:
    """Free the places of what has ended, and note when to look again."""
    followed = lease.followed
    freed = Counter(delivery.endpoint_id for delivery in deliveries if delivery.id not in followed)
    for key, state in states.rows.items():
        end_claim(state, lease.token, freed[key])
        state.next_at = next_look(replace(lease.gates[key], state=state), states.now)
        recorded.more = recorded.more or (state.next_at is not None and state.next_at <= states.now)
    states.save()


NOTED_EVERY, MOST_NOTED = timedelta(seconds=60), 50_000
_noted: dict[tuple[str, int], datetime] = {}


def note_secret_use(tx: Tx, gates: Sequence[Gate], now: datetime) -> None:
    """Note that the signing secrets of these endpoints still convince their receivers.

    Once a minute in each process, and at once for a new secret, which raises the endpoint's revision.
    """
    due = [gate for gate in gates if _noted.get((gate.public_id, gate.revision), EPOCH) <= now - NOTED_EVERY]
    if not due:
        return
    if len(_noted) >= MOST_NOTED:
        _noted.clear()
    _noted.update({(gate.public_id, gate.revision): now for gate in due})
    condition, ids = tx.dialect.among("endpoint_id", [gate.endpoint_id for gate in due])
    moment = tx.dialect.time(now)
    tx.execute(
        f"""UPDATE webhooks_app_endpointsecret SET last_used_at = %s
        WHERE {condition} AND (expires_at IS NULL OR expires_at > %s)""",
        [moment, *ids, moment],
    )
