"""The condition of the index that finds the events whose times cannot be told from their primary keys."""

from typing import Any, Final

from django.db import models
from django.db.models import Func

# Changing this value or the SQL requires a migration that rebuilds the index.
MAX_LAG_SECONDS: Final = 60


class IsOutOfOrder(Func):
    """Whether the first time is NULL, or more than a minute away from one of the others.

    An event is out of order if it was backdated or dated ahead, committed late, quarantined, delayed by a
    backlog or copied by a replay, or if its fan-out has not finished.
    """

    output_field = models.BooleanField()

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **extra: Any) -> Any:
        """Return the SQL. It has no parameters, which would keep it from matching the index's condition."""
        first, *others = (compiler.compile(column)[0] for column in self.get_source_expressions())
        if connection.vendor == "postgresql":
            template = "{0} - {1} BETWEEN interval '-{2} seconds' AND interval '{2} seconds'"
        else:
            template = "abs(julianday({0}) - julianday({1})) * 86400 <= {2}"
        is_in_order = " AND ".join(template.format(first, other, MAX_LAG_SECONDS) for other in others)
        # PostgreSQL has no statistics for this expression. It assumes that IS NULL selects few rows.
        return f"((CASE WHEN {is_in_order} THEN 1 END) IS NULL)", []
