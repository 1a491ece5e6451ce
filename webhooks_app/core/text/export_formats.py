"""Encode rows as CSV (RFC 4180) or JSON Lines."""

import csv
import io
import json
import re
from collections.abc import Iterable, Sequence
from typing import Final

Row = Sequence[str | int | None]

CSV: Final = "csv"
MEDIA_TYPES: Final = {CSV: "text/csv", "jsonl": "application/x-ndjson"}

# Matches a value that a spreadsheet could evaluate as a formula. Spreadsheets can ignore leading whitespace,
# and some accept the full-width forms of = + - @.
_FORMULA_START: Final = re.compile(r"[\t\r\n]|[\s\ufeff\u200b]*[=+\-@\uff1d\uff0b\uff0d\uff20]")
# Matches the start of a formula inside a value. In locales that separate cells with semicolons, a spreadsheet
# can start a new cell in the middle of a value.
_INNER_FORMULA_START: Final = re.compile(r'(?<=[;\t\r\n])(?=[ "]*[=+\-@])')


def escape_formula(text: str) -> str:
    """Insert an apostrophe wherever a spreadsheet could start to evaluate the text as a formula."""
    text = _INNER_FORMULA_START.sub("'", text)
    return f"'{text}" if _FORMULA_START.match(text) else text


def encode_header(file_format: str, columns: Sequence[str]) -> bytes:
    """Return the start of a file. Only CSV has a header."""
    return encode_rows(CSV, columns, [columns]) if file_format == CSV else b""


def encode_rows(file_format: str, columns: Sequence[str], rows: Iterable[Row]) -> bytes:
    """Return one line for each row."""
    if file_format != CSV:
        return "".join(json.dumps(dict(zip(columns, row, strict=True))) + "\n" for row in rows).encode()
    output = io.StringIO()
    csv.writer(output).writerows(
        [escape_formula(cell) if isinstance(cell, str) else cell for cell in row] for row in rows
    )
    return output.getvalue().encode()
