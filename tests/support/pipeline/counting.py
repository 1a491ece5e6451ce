"""Count the work that a block of code does, so that tests can compare costs without a clock."""

import sys
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

from django.db import connection

import webhooks_app

APP_DIRECTORY = str(Path(webhooks_app.__file__).parent)
# The live rows of index, bitmap and sequential scans. Dead index entries are not counted, because an open
# transaction in any database of the server, such as another test's, keeps them from being removed.
ROWS_READ = """SELECT sum(pg_stat_get_tuples_fetched(c.oid)
+ CASE c.relkind WHEN 'r' THEN pg_stat_get_tuples_returned(c.oid) ELSE 0 END)
FROM pg_class c LEFT JOIN pg_index i ON i.indexrelid = c.oid
WHERE c.relkind IN ('r', 'i')
AND starts_with(COALESCE(i.indrelid, c.oid)::regclass::text, 'webhooks_app_')"""


def count_rows_read():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_stat_force_next_flush()")
        cursor.execute(ROWS_READ)
        return int(cursor.fetchone()[0])


@contextmanager
def count_work(work: Counter):
    """Add the block's SQL statements, rows read and executed lines of the app to `work`.

    This requires PostgreSQL 15 or later, and must not run inside a transaction. Turn off index-only scans,
    because their rows are not counted.
    """

    def count_statement(execute, sql, params, many, context):
        work["statements"] += 1
        return execute(sql, params, many, context)

    def count_line(frame, event, arg):
        work["lines"] += event == "line"
        return count_line

    def trace_call(frame, event, arg):
        return count_line if frame.f_code.co_filename.startswith(APP_DIRECTORY) else None

    rows_before = count_rows_read()
    previous_tracer = sys.gettrace()
    with connection.execute_wrapper(count_statement):
        sys.settrace(trace_call)
        try:
            yield
        finally:
            sys.settrace(previous_tracer)
    work["rows"] += count_rows_read() - rows_before
