"""SQL expressions that index the `subject` and `owner_id` of events, so that users can search by number."""

from string import digits
from typing import Any

from django.db import models
from django.db.models import Func, Q, Value
from django.db.models.lookups import Exact


class SearchKey(Func):
    """The part of a string that starts at its first digit, in lowercase. A string without digits is not cut.

    "Order 4711", "#4711" and "4711" have the same key, so one B-tree index finds a subject with or without
    the text before its number. Keys are compared bytewise. Changing the SQL requires a migration that
    rebuilds the indexes.
    """

    arity = 1
    output_field = models.TextField()

    def as_sql(self, compiler: Any, connection: Any, *args: Any, **extra: Any) -> Any:
        """Return the SQL and its parameters."""
        text, params = compiler.compile(self.get_source_expressions()[0])
        template = self.build_sql("{0}", connection.vendor)
        return template.format(text), list(params) * template.count("{0}")

    @staticmethod
    def build_sql(text: str, vendor: str) -> str:
        """Return the SQL for the key of the expression `text`."""
        if vendor == "postgresql":
            non_digits, collation = f"translate({text}, '{digits}', '')", ' COLLATE "C"'
        else:
            non_digits, collation = text, ""
            for digit in digits:
                non_digits = f"replace({non_digits}, '{digit}', '')"
        # ltrim() removes the leading characters that occur in `non_digits`, so it stops at the first digit.
        return f"lower(COALESCE(NULLIF(ltrim({text}, {non_digits}), ''), {text})){collation}"


class NumberSuffix(SearchKey):
    """The number that follows a string's last separator, without leading zeros: "42" for "INV-2026-0042".

    The result is NULL if the string does not end with such a number, or if the number equals the `SearchKey`.
    Most events therefore need no second index entry.
    """

    @staticmethod
    def build_sql(text: str, vendor: str) -> str:
        """Return the SQL for the suffix of the expression `text`."""
        offset = f"length(rtrim({text}, '{digits}'))"
        number = f"NULLIF(ltrim(substr({text}, {offset} + 1), '0'), '')"
        return (
            f"(CASE WHEN ltrim(substr({text}, {offset}, 1), ' -/_.:#') = '' "
            f"THEN NULLIF({number}, {SearchKey.build_sql(text, vendor)}) END)"
        )


def match_exactly(**values: str) -> Q:
    """Return an equality condition on events that uses the indexes on `subject` and `owner_id`."""
    indexed = [name for name in ("subject", "owner_id") if name in values]
    return Q(*(Exact(SearchKey(name), SearchKey(Value(values[name]))) for name in indexed), **values)
