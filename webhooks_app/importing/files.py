"""Read endpoints from CSV and JSON files, including files that were saved by a spreadsheet."""

import csv
import io
import json
import re
from collections.abc import Iterable, Iterator
from itertools import zip_longest
from typing import Any, Final

from ..core.trimming import trim
from ..core.untrusted import format_field_name
from .columns import build_record, find_field, is_unknown
from .records import Record, SourceError

_DELIMITERS: Final = ",;\t|"
# Spreadsheets reformat numbers and evaluate text that resembles a formula. Database tools spell out NULL.
_DAMAGED_VALUE: Final = re.compile(r"\d([.,]\d+)?[Ee]\+\d+|\d+\.0+|#[A-Z/0]+[!?]|#N/A|NULL|None|NaN|nan|\\N")
_NON_SPACE: Final = re.compile(r"\S")


def read_csv(content: bytes, *, encoding: str | None, ignore_unknown: bool) -> list[Record]:
    """Return a record for each row below the header. Raise SourceError if the file is malformed."""
    text, is_guess = _decode(content, encoding)
    lines = io.StringIO(text, newline=None).readlines()
    start, delimiter = _find_header(lines)
    (_, headings), *rows = _read_rows(lines, start, delimiter)
    if not ignore_unknown:
        _check_headings(filter(None, headings))
    records = []
    for number, cells in rows:
        if not any(cells) or cells == headings:
            continue
        pairs = list(zip_longest(headings, cells, fillvalue=""))
        record = build_record(f"line {number}", pairs)
        record.errors += [
            f"{heading}: is a reformatted number, a formula error or NULL; restore the original value"
            for heading, cell in pairs
            if find_field(heading) not in (None, "description", "ordering") and _DAMAGED_VALUE.fullmatch(cell)
        ]
        has_unnamed_value = any(cell and not heading for heading, cell in pairs)
        if any(cells[len(headings) :]) or (has_unnamed_value and not ignore_unknown):
            record.errors = ["a value has no column heading; quote values that contain the delimiter"]
        # Some programs omit empty cells at the end of a row, but they still end the row with a line break.
        if number == len(lines) and not lines[-1].endswith("\n") and any(headings[len(cells) :]):
            record.errors.append("the file ends in the middle of this row; export it again")
        records.append(record)
    return _check_guessed_text(records) if is_guess else records


def read_json(content: bytes, *, encoding: str | None, ignore_unknown: bool) -> list[Record]:
    """Read a list of objects, an object with that list in `endpoints` or `data`, or JSON Lines."""
    text, is_guess = _decode(content, encoding)
    items = [item for document in _parse_documents(text) for item in _unwrap(document)]
    if not ignore_unknown:
        _check_headings(name for item in items if isinstance(item, dict) for name in item)
    records = [
        build_record(f"item {number}", item.items())
        if isinstance(item, dict)
        else Record(f"item {number}", errors=["must be a JSON object"])
        for number, item in enumerate(items, 1)
    ]
    return _check_guessed_text(records) if is_guess else records


def _decode(content: bytes, encoding: str | None) -> tuple[str, bool]:
    """Return the text, and whether its encoding was guessed."""
    if content.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0", b"\x1f\x8b")):
        raise SourceError("The file is a workbook or an archive. Save it as CSV or JSON.")
    try:
        text, is_guess = content.decode(encoding or json.detect_encoding(content)), False
    except (UnicodeError, LookupError):
        if encoding:
            raise SourceError(f"The file cannot be read with --encoding {encoding}.") from None
        text, is_guess = content.decode("cp1252", errors="replace"), True
    if not trim(text):
        raise SourceError("The file is empty.")
    return text.lstrip("\ufeff").rstrip("\x1a"), is_guess


def _check_guessed_text(records: list[Record]) -> list[Record]:
    """Accept a guessed encoding only for descriptions. A wrong secret or ID would break delivery."""
    for record in records:
        for name in (name for name, value in record.fields.items() if ascii(value) != repr(value)):
            if name == "description":
                record.warnings.append("The description was read as Windows-1252. See --encoding.")
            else:
                record.errors.append(f"{name}: is not UTF-8; pass the encoding, such as --encoding cp1252")
    return records


def _find_header(lines: list[str]) -> tuple[int, str]:
    """Return the index and delimiter of the first line with the heading `url` and another known heading."""
    for index, line in enumerate(lines):
        for delimiter in _DELIMITERS:
            names = {find_field(cell) for cell in line.split(delimiter)} - {None}
            if "url" in names and len(names) > 1:
                return index, delimiter
    raise SourceError('The file has no header row with the columns "url" and "event_types".')


def _read_rows(lines: list[str], start: int, delimiter: str) -> Iterator[tuple[int, list[str]]]:
    reader = csv.reader(lines[start:], delimiter=delimiter, skipinitialspace=True, strict=True)
    number = start + 1
    try:
        for cells in reader:
            yield number, [trim(cell) for cell in cells]
            number = start + reader.line_num + 1
    except csv.Error as error:
        raise SourceError(f"Line {number} is not valid CSV: {error}. Check its quotation marks.") from None


def _check_headings(headings: Iterable[str]) -> None:
    """Reject unknown columns, because one such as `deleted` could decide who receives events."""
    if unknown := sorted(format_field_name(each) for each in set(headings) if is_unknown(each)):
        raise SourceError(
            f"The file has unknown columns: {', '.join(unknown[:20])}. Rename them, or pass --ignore-unknown."
        )


def _parse_documents(text: str) -> Iterator[Any]:
    decoder, position = json.JSONDecoder(object_pairs_hook=_build_object), 0
    while start := _NON_SPACE.search(text, position):
        try:
            document, position = decoder.raw_decode(text, start.start())
        except (ValueError, RecursionError) as error:
            raise SourceError(f"The file is not valid JSON: {error}.") from None
        yield document


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for name, value in pairs:
        if result.setdefault(name, value) != value:
            raise ValueError(f'an object has two values for "{format_field_name(name)}"')
    return result


def _unwrap(document: Any) -> list[Any]:
    if isinstance(document, dict) and "url" not in map(find_field, document):
        document = document.get("endpoints", document.get("data", document))
    return document if isinstance(document, list) else [document]
