"""Read a large queryset in constant memory.

Server-side cursors do not work behind transaction poolers, and an open transaction would hold back vacuuming
during a slow download. Instead, one query divides the rows into primary key ranges, called chunks. Each chunk
is then read with a separate query.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, Final, NamedTuple

from django.core.exceptions import EmptyResultSet
from django.db import connections
from django.db.models import Q, QuerySet

CHUNK_SIZE: Final = 1_000

_FIND_BOUNDARIES: Final = """
    SELECT id, position
    FROM (
        SELECT
            id,
            row_number() OVER newest AS position,
            lead(id) OVER newest AS next_id
        FROM ({rows}) AS selected
        WINDOW newest AS (ORDER BY id DESC)
    ) AS numbered
    WHERE position = 1
        OR position %% %s = 0
        OR next_id IS NULL
    ORDER BY position
"""


class ChunkPlan(NamedTuple):
    """The primary key ranges in which a queryset is read.

    Attributes:
        total: The number of rows.
        boundaries: The highest primary key, followed by the lowest primary key of each chunk, in descending
            order.
    """

    total: int
    boundaries: Sequence[Any]


def plan_chunks(rows: QuerySet[Any], limit: int) -> ChunkPlan:
    """Divide at most `limit` rows into chunks."""
    try:
        sql, params = rows.order_by().values("id")[:limit].query.get_compiler(rows.db).as_sql()
    except EmptyResultSet:
        return ChunkPlan(0, ())
    with connections[rows.db].cursor() as cursor:
        cursor.execute(_FIND_BOUNDARIES.format(rows=sql), [*params, CHUNK_SIZE])
        positions = dict(cursor.fetchall())
    return ChunkPlan(max(positions.values(), default=0), list(positions))


def read_chunks(rows: QuerySet[Any], plan: ChunkPlan, *columns: str) -> Iterator[list[Any]]:
    """Yield lists of named tuples with `id` and `columns`, highest primary key first."""
    selected = rows.prefetch_related(None).order_by("-pk").values_list("id", *columns, named=True)
    for previous_lowest_pk, lowest_pk in pairwise([None, *plan.boundaries]):
        upper_bound = Q(pk__lte=lowest_pk) if previous_lowest_pk is None else Q(pk__lt=previous_lowest_pk)
        # A range can contain more matching rows now than when it was planned. Reading it then takes several
        # queries.
        while chunk := list(selected.filter(upper_bound, pk__gte=lowest_pk)[: CHUNK_SIZE + 1]):
            yield chunk
            if len(chunk) <= CHUNK_SIZE:
                break
            upper_bound = Q(pk__lt=chunk[-1].id)
