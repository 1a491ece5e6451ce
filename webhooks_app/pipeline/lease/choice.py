"""What a lease takes of the candidates: shares of the priorities, turns of the endpoints, senders, tokens."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import chain, cycle, islice
from typing import TypeVar

from ...models import Delivery
from ..admission import BATCH, BATCH_IN_ALL, Gate, Room
from ..limits import Buckets
from ..work import LONGEST_UNIT, Unit
from .candidates import ENDS_AT_ONCE, Candidates
from .objects import gathered, is_gathering
from .probes import ping

BULK = int(Delivery.Priority.BULK)
ALONE_FROM = 2
# Of events that went to a broker together when their workers died, such a part goes next.
FEWER = 8
# Seconds between two lots of bulk work of an endpoint, beside live work.
BULK_REST = 0.05
# How many deliveries to read where only probes may leave, so that expired ones still end.
PROBE_DEPTH = 100


@dataclass(slots=True)
class Choice:
    """The units of a lease, and the seconds until endpoints that lack a token or do bulk work go on."""

    units: list[Unit] = field(default_factory=list)
    waits: dict[int, float] = field(default_factory=dict)


def depths(gates: Sequence[Gate], now: datetime, room: Room) -> dict[int, int]:
    """Return how many deliveries of each priority to read: what gates and senders allow, or what ends."""
    ending = sum(not gate.enabled for gate in gates)
    size, most = min(probe_size(len(gates)), max(1, room.senders)), max(4, BATCH_IN_ALL // max(1, len(gates)))
    found = {}
    for gate in gates:
        if not gate.enabled:
            found[gate.endpoint_id] = max(1, ENDS_AT_ONCE // ending)
        elif gate.is_open(now) and gate.admission(now) == "probe":
            found[gate.endpoint_id] = PROBE_DEPTH if gate.gathers is None else gate.together
        elif gate.is_open(now) and gate.free and gate.gathers is not None:
            if room.has_one_for(gate) and not is_gathering(gate, now):
                found[gate.endpoint_id] = gate.together
        elif gate.is_open(now) and gate.free:
            found[gate.endpoint_id] = min(min(gate.free, size) * gate.series, most)
    return found


def choose(
    found: Candidates, gates: Sequence[Gate], buckets: Buckets, *, room: Room, now: datetime, turn: float
) -> Choice:
    """Choose among the candidates; `turn` in [0, 1) says who gets the places that shares divide."""
    by_id = {gate.endpoint_id: gate for gate in gates}
    probing = {gate.endpoint_id for gate in gates if gate.is_open(now) and gate.admission(now) == "probe"}
    choice, queues = Choice(), list[list[Unit]]()
    for key, by_priority in found.by_endpoint.items():
        gate = by_id[key]
        if gate.gathers is not None:
            together, wait = gathered(gate, by_priority, now)
            if wait > 0 and key not in probing:
                choice.waits[key] = wait
            else:
                queues.append([together])
        elif key in probing:
            queues.append(_probes(gate, by_priority, turn))
        else:
            queues.append(_of_all_priorities(choice, gate, by_priority, room=room, turn=turn))
    queues += [[ping(by_id[key])] for key in probing - found.by_endpoint.keys() - found.waiting]
    if buckets:
        # Else the last tokens of a shared bucket would go to the same endpoints each time.
        first = int(turn * len(queues))
        queues = queues[first:] + queues[:first]
    wanted = list(_cut(take_turns(queues, sum(map(len, queues))), by_id, probing))
    _fit(choice, wanted, by_id, buckets, room=room, turn=turn)
    if alone := _suspects([unit for unit in choice.units if by_id[unit[0].endpoint_id].together == 1]):
        for unit in choice.units:
            if unit is not alone[0]:
                buckets.put_back(unit[0].endpoint_id, _weight(unit, by_id[unit[0].endpoint_id]))
        choice.units = alone[:1]
    return choice


def _of_all_priorities(
    choice: Choice, gate: Gate, by_priority: list[list[Unit]], *, room: Room, turn: float
) -> list[Unit]:
    """Return what an endpoint has places for, each priority with its share."""
    if len(by_priority[BULK]) > room.bulk:
        del by_priority[BULK][room.bulk :]
        choice.waits[gate.endpoint_id] = BULK_REST
    live, retries, bulk, ordered = by_priority
    if gate.together > 1:
        unit = _joined(gate, share(gate.together, [live, retries, bulk], turn), ordered, turn)
        return [unit] if unit else []
    live = _in_series(live, min(gate.free, BATCH))
    return share(gate.free, [_live(live, ordered, turn), retries, bulk], turn)


def _joined(gate: Gate, free: Sequence[Unit], ordered: Sequence[Unit], turn: float) -> Unit:
    """Join everything for a broker: one request takes many, but those of a lane go one after another."""
    lanes = [[(delivery,) for delivery in unit[: _in_time(gate)]] for unit in ordered]
    both = _live(free, take_turns(lanes, sum(map(len, lanes))), turn)
    return tuple(chain.from_iterable(both[: gate.together]))


def _in_series(units: Sequence[Unit], places: int) -> list[Unit]:
    """Join what is more than an endpoint has places for: each sends several."""
    if len(units) <= places:
        return list(units)
    return [tuple(chain.from_iterable(units[place::places])) for place in range(places)]


def _live(free: Sequence[Unit], ordered: Sequence[Unit], turn: float) -> list[Unit]:
    """Let chains and what has no order take turns, either being first: who has much of one stops no other."""
    is_free_first = turn * len(ROUND) % 1 < 0.5  # whichever place `share` begins with
    return take_turns([free, ordered] if is_free_first else [ordered, free], len(free) + len(ordered))


def _probes(gate: Gate, by_priority: Sequence[Sequence[Unit]], turn: float) -> list[Unit]:
    """Pick the candidates to probe a breaker with: those that have been due for longest.

    Where tenants share an endpoint, that of the tenant whose turn it is: another may have sent what the
    receiver never takes.
    """
    if gate.is_shared:
        first = int(turn * len(by_priority))
        return take_turns([*by_priority[first:], *by_priority[:first]], _most_probes(gate))
    units = sorted(chain.from_iterable(by_priority), key=lambda unit: (unit[0].due or 0.0, unit[0].id))
    return units[: _most_probes(gate)]


def _most_probes(gate: Gate) -> int:
    most = gate.policy.breaker.probes if gate.policy.breaker else 1
    # A window may have shrunk to what is still under way; the endpoint's own limit stands.
    return min(max(1, gate.free), gate.max_in_flight - gate.in_flight, most)


def _cut(units: Sequence[Unit], gates: Mapping[int, Gate], probing: Collection[int]) -> Iterator[Unit]:
    """Shorten chains: all lanes get a turn, a probe is one request, and who killed workers goes alone.

    An object stays whole, for its parts would be other objects.
    """
    size = _level([_weight(unit, gates[unit[0].endpoint_id]) for unit in units], BATCH_IN_ALL)
    for unit in units:
        gate = gates[unit[0].endpoint_id]
        if gate.endpoint_id in probing:
            probe = unit[:1] if gate.gathers is None else unit
            for delivery in probe:
                delivery.trigger = "probe"
            yield probe
        elif len(unit) > 1 and gate.gathers is None:
            most = min(size, _in_time(gate)) if gate.together == 1 else size
            suspect = next(
                (place for place, delivery in enumerate(unit) if delivery.lapses >= ALONE_FROM), most
            )
            if gate.together > 1 and unit[0].lapses == ALONE_FROM:
                suspect = gate.together // FEWER  # one of very many: each alone would take very many leases
            yield unit[: max(1, min(most, suspect))]
        else:
            yield unit


def _weight(unit: Unit, gate: Gate) -> int:
    """Return how many requests a unit is, for limits: an object is one, however many events it has."""
    return len(unit) if gate.gathers is None else 1


def _level(sizes: Sequence[int], total: int) -> int:
    """Return how much each may have of a total: what small ones leave is for the large ones."""
    left = len(sizes)
    for size in sorted(sizes):
        if size * left >= total:
            return max(1, total // left)
        total, left = total - size, left - 1
    return max(sizes, default=1)


def _in_time(gate: Gate) -> int:
    """Return how many requests an endpoint answers one after another before a unit's time is over."""
    return 1 + int(1000 * LONGEST_UNIT / (gate.state.latency_ms or 1))


def _fit(
    choice: Choice,
    wanted: Sequence[Unit],
    gates: Mapping[int, Gate],
    buckets: Buckets,
    *,
    room: Room,
    turn: float,
) -> None:
    """Take what this process has senders for; unknown and slow endpoints, and each owner, get only a part."""
    left, bulk, room = BATCH_IN_ALL, room.bulk, room.copy()
    dry: set[int] = set()
    for unit in wanted:
        key = unit[0].endpoint_id
        if left <= 0 or key in dry or not room.has_one_for(gates[key]):
            continue
        is_bulk = unit[0].priority == BULK and unit[0].trigger != "probe"
        if is_bulk and bulk <= 0:
            choice.waits.setdefault(key, BULK_REST)
            continue
        asked = unit if gates[key].gathers is not None else unit[:left]
        weight = _weight(asked, gates[key])
        tokens = buckets.take(key, weight) if buckets else weight
        taken = asked if tokens == weight else asked[:tokens]
        if tokens < weight:
            # Who lacks a token waits for the next.
            dry.add(key)
            choice.waits[key] = buckets.wait(key, turn)
        if taken:
            choice.units.append(taken)
            left -= tokens
            room.lend(gates[key])
            bulk -= is_bulk


def _suspects(units: Sequence[Unit]) -> list[Unit]:
    """Return the units to send alone, one at a time: their workers died more than once."""
    found = [unit for unit in units if unit[0].lapses >= ALONE_FROM]
    return found if len(units) > 1 else []


T = TypeVar("T")
# Live work may take 70 % of a grant, retries are sure of 20 %, bulk of 10 %; unused places pass on. They are
# spread, so that a pick cut short by rate limits keeps the shares.
ROUND = (0, 0, 1, 0, 0, 2, 0, 1, 0, 0)


def probe_size(endpoints: int) -> int:
    """Return how many deliveries of one endpoint a lease looks at, when it looks at so many endpoints."""
    return min(BATCH, max(4, BATCH_IN_ALL // max(1, endpoints)))


def share(size: int, by_priority: Sequence[Sequence[T]], turn: float) -> list[T]:
    """Pick at most `size` of the candidates (live, retry, bulk), each priority sure of its share.

    `turn` in [0, 1) says who gets the places that shares divide: taken at random, even those of an endpoint
    with a single place go round. Who takes only the first few of what is picked keeps the shares too.
    """
    if sum(map(bool, by_priority)) <= 1:
        return [item for items in by_priority for item in items[:size]]
    queues = [iter(items) for items in by_priority]
    first = int(turn * len(ROUND))
    places = cycle((*ROUND[first:], *ROUND[:first]))
    drawn = chain.from_iterable(islice(queues[priority], 1) for priority in places)
    return list(islice(drawn, min(size, sum(map(len, by_priority)))))


def take_turns(queues: Sequence[Sequence[T]], size: int) -> list[T]:
    """Pick at most `size` items, one of each queue in turn, so that no endpoint crowds out another."""
    picked: list[T] = []
    depth = 0
    longest = max(map(len, queues), default=0)
    while len(picked) < size and depth < longest:
        picked.extend(queue[depth] for queue in queues if depth < len(queue))
        depth += 1
    return picked[:size]
