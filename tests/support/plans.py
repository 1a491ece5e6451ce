"""Check with EXPLAIN that queries on large tables are bounded by an index."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.db import connection

BIG = {
    "webhooks_app_delivery",
    "webhooks_app_event",
    "webhooks_app_outboxentry",
    "webhooks_app_attempt",
    "webhooks_app_auditentry",
    "webhooks_app_job",
    "webhooks_app_inboundevent",
}
# These indexes contain only pending, quarantined or in-flight rows, so a full scan of them is acceptable.
PARTIAL = {
    "webhooks_outbox_by_tenant",
    "webhooks_outbox_set_aside",
    "webhooks_event_unfanned",
    "webhooks_event_unfanned_few",
    "webhooks_delivery_leased",
}


class Plans:
    """The plans of the statements that ran; each is a list of its nodes."""

    def __init__(self) -> None:
        self.statements: list[tuple[str, list[dict[str, Any]]]] = []

    def check(self) -> None:
        """Fail for a scan of a big table that an index condition does not bound."""
        assert self.statements
        for sql, nodes in self.statements:
            limited = [node["Plans"][0] for node in nodes if _reads_one_index_entry(node)]
            for node in nodes:
                is_bounded = node in limited or not self._unbounded(node)
                assert is_bounded, f"{node['Node Type']} of {_table(node)} in {sql}"

    def _unbounded(self, node: dict[str, Any]) -> bool:
        if _table(node) not in BIG or node["Node Type"] in {"ModifyTable", "Bitmap Heap Scan"}:
            return False
        bounded = "Index Cond" in node or node.get("Index Name") in PARTIAL
        return "Index" not in node["Node Type"] or not bounded

    def indexes(self) -> set[str]:
        """Return the names of all indexes that were used."""
        return {node["Index Name"] for _, nodes in self.statements for node in nodes if "Index Name" in node}

    def indexes_read(self) -> set[str]:
        """Return the names of the indexes that SELECT statements used."""
        reads = Plans()
        reads.statements = [each for each in self.statements if not each[0].lstrip().startswith("UPDATE")]
        return reads.indexes()

    def most_read(self, table: str) -> int:
        """Return the most rows that one statement read from a table. Requires `explained(analyze=True)`."""
        reads = [
            sum(count_rows(node) for node in nodes if _table(node) == table) for _, nodes in self.statements
        ]
        return max(reads)

    def most_blocks(self) -> int:
        """Return the most pages that one statement accessed. This also reveals skipped index entries."""
        return max(
            int(top["Shared Hit Blocks"] + top["Shared Read Blocks"]) for _, (top, *_) in self.statements
        )

    def highest_cost(self) -> float:
        """Return the highest estimated cost of a statement, which decides whether it is JIT-compiled."""
        return max(float(top["Total Cost"]) for _, (top, *_) in self.statements)


def _reads_one_index_entry(node: dict[str, Any]) -> bool:
    """Recognize `MAX(id)`, whose scan has no index condition on newer versions of PostgreSQL."""
    if node["Node Type"] != "Limit" or node["Plan Rows"] != 1:
        return False
    scan = node["Plans"][0]
    return scan["Node Type"] == "Index Only Scan" and "Filter" not in scan


def count_rows(node: dict[str, Any]) -> int:
    """Return the number of rows that a plan node read, including those it filtered out."""
    omitted = ("Rows Removed by Filter", "Rows Removed by Index Recheck")
    each = node["Actual Rows"] + sum(node.get(name, 0) for name in omitted)
    return int(each * node["Actual Loops"])


def _table(node: dict[str, Any]) -> str:
    return str(node.get("Relation Name", ""))


def list_nodes(plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield plan
    for child in plan.get("Plans", ()):
        yield from list_nodes(child)


@contextmanager
def explained(*, analyze: bool = False) -> Iterator[Plans]:
    """Run EXPLAIN before each statement on a large table. With `analyze`, each statement runs twice."""
    plans = Plans()
    how = "EXPLAIN (FORMAT JSON, ANALYZE, BUFFERS, TIMING OFF) " if analyze else "EXPLAIN (FORMAT JSON) "

    def wrap(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        if any(table in sql for table in BIG) and sql.lstrip().startswith(("SELECT", "UPDATE", "WITH")):
            with connection.connection.cursor() as cursor:
                cursor.execute(how + sql, params)
                (result,) = cursor.fetchone()
            found = result if isinstance(result, list) else json.loads(result)
            plans.statements.append((sql, list(list_nodes(found[0]["Plan"]))))
        return execute(sql, params, many, context)

    with connection.execute_wrapper(wrap):
        yield plans
