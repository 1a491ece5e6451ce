"""How much memory the bodies of a send group need. `scheduling.admission` has the budget for it.

Fan-out stores each event's size, so a worker claims only what fits and loads no body that must wait. It
claims about 8 MiB at a time, and serves the connections that are ready before it claims more. A worker with
little CPU time therefore starts fewer requests, instead of letting the open ones time out. It keeps recording
results meanwhile.

An endpoint that waits for memory while its own requests hang is polled less and less often, so that hundreds
of them do not delay a healthy endpoint's turn. The rule is in `lease.claim`.
"""

from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate, islice
from operator import attrgetter
from typing import Final

from ..core.batches import MAX_ARRAY_BYTES
from .scheduling.admission import INCLUDED_BYTES, EndpointSnapshot
from .work import MAX_BATCH_BYTES, SendGroup

# The maximum total size of the bodies that wait in one send group. All tenants share the process's memory.
MAX_WAITING_BYTES: Final = 262_144

get_size: Final = attrgetter("size")


def _get_memory_limit(endpoint: EndpointSnapshot) -> int:
    if endpoint.sends_arrays:
        return MAX_ARRAY_BYTES
    return MAX_BATCH_BYTES if endpoint.max_batch_size > 1 else MAX_WAITING_BYTES


def count_fitting_bodies(endpoint: EndpointSnapshot, sizes: Iterable[int]) -> int:
    """Return how many of a send group's bodies may be in memory together. The first one always may."""
    max_bytes = _get_memory_limit(endpoint)
    return 1 + bisect_right(list(accumulate(islice(sizes, 1, None))), max_bytes)


def count_extra_bytes(endpoint: EndpointSnapshot, group: SendGroup) -> int:
    """Return the memory that a send group needs beyond what its request slot includes."""
    size = sum(map(get_size, group))
    if endpoint.atomic_batches:
        # A batch is cut to its limit when it is claimed. Its request holds a second copy of the bodies.
        size = 2 * max(group[0].size, min(size, _get_memory_limit(endpoint)))
    return max(0, size - INCLUDED_BYTES)
