"""Read endpoints from CSV and JSON files, including files that were saved by a spreadsheet."""

import csv
import io
import json
import re
from collections.abc import Iterable, Iterator
from itertools import zip_longest
from typing import Any, Final

from ..core.trimming import trim
from ..core.untrusted import sanitize_name
from .columns import build_record, find_field, is_unknown_heading
from .records import Record, SourceError

_DELIMITERS: Final = ",;\t|"
# Matches values that an export has damaged: a number that a spreadsheet reformatted (1.2E+15 or 42.0), a
# formula error (#NAME?), or the text that a database tool writes for a missing value (NULL).
_DAMAGED_VALUE: Final = re.compile(r"\d([.,]\d+)?[Ee]\+\d+|\d+\.0+|#[A-Z/0]+[!?]|#N/A|NULL|None|NaN|nan|\\N")
_NON_SPACE: Final = re.compile(r"\S")


def read_csv(content: bytes, *, encoding: str | None, ignore_unknown: bool) -> list[Record]:
    """Return a record for each row below the header. Raise SourceError if the file is malformed."""
    text, is_encoding_guessed = _decode(content, encoding)
    lines = io.StringIO(text, newline=None).readlines()
    header_index, delimiter = _find_header(lines)
    (_, headings), *rows = _read_rows(lines, header_index, delimiter)
    if not ignore_unknown:
        _check_headings(filter(None, headings))
    records = []
    for line_number, cells in rows:
        # Skip empty rows, and repeated header rows in files that were concatenated.
        if not any(cells) or cells == headings:
            continue
        pairs = list(zip_longest(headings, cells, fillvalue=""))
        record = build_record(f"line {line_number}", pairs)
        # A description is free text, and "None" is a valid ordering mode, so those columns are not checked.
        record.errors += [
            f"{heading}: is a reformatted number, a formula error or NULL; restore the original value"
            for heading, cell in pairs
            if find_field(heading) not in (None, "description", "ordering") and _DAMAGED_VALUE.fullmatch(cell)
        ]
        has_unnamed_value = any(cell and not heading for heading, cell in pairs)
        if any(cells[len(headings) :]) or (has_unnamed_value and not ignore_unknown):
            record.errors = ["a value has no column heading; quote values that contain the delimiter"]
        # Detect a truncated file. A short row is not enough, because some programs omit empty cells at the
        # end of a row. Those programs still end the row with a line break.
        if line_number == len(lines) and not lines[-1].endswith("\n") and any(headings[len(cells) :]):
            record.errors.append("the file ends in the middle of this row; export it again")
        records.append(record)
    return _check_guessed_text(records) if is_encoding_guessed else records


def read_json(content: bytes, *, encoding: str | None, ignore_unknown: bool) -> list[Record]:
    """Read a list of objects, an object with that list in `endpoints` or `data`, or JSON Lines."""
    text, is_encoding_guessed = _decode(content, encoding)
    items = [item for document in _parse_documents(text) for item in _extract_items(document)]
    if not ignore_unknown:
        _check_headings(name for item in items if isinstance(item, dict) for name in item)
    records = [
        build_record(f"item {number}", item.items())
        if isinstance(item, dict)
        else Record(f"item {number}", errors=["must be a JSON object"])
        for number, item in enumerate(items, 1)
    ]
    return _check_guessed_text(records) if is_encoding_guessed else records


def _decode(content: bytes, encoding: str | None) -> tuple[str, bool]:
    """Return the text, and whether its encoding was guessed."""
    # These bytes start a ZIP archive (including .xlsx), an .xls workbook and a gzip file.
    if content.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0", b"\x1f\x8b")):
        raise SourceError("The file is a workbook or an archive. Save it as CSV or JSON.")
    try:
        text, is_encoding_guessed = content.decode(encoding or json.detect_encoding(content)), False
    except (UnicodeError, LookupError):
        if encoding:
            raise SourceError(f"The file cannot be read with --encoding {encoding}.") from None
        text, is_encoding_guessed = content.decode("cp1252", errors="replace"), True
    if not trim(text):
        raise SourceError("The file is empty.")
    # Remove the byte order mark, and the end-of-file character that some Windows programs append.
    return text.lstrip("\ufeff").rstrip("\x1a"), is_encoding_guessed


def _check_guessed_text(records: list[Record]) -> list[Record]:
    """Report non-ASCII values in a file whose encoding was guessed.

    A non-ASCII description causes only a warning. In any other field, such a value is an error, because a
    wrongly decoded secret or ID would break delivery.
    """
    for record in records:
        # `ascii()` and `repr()` differ only if the value contains non-ASCII text, at any depth.
        for name in (name for name, value in record.fields.items() if ascii(value) != repr(value)):
            if name == "description":
                record.warnings.append(
                    "The description was read as Windows-1252. If the file has another encoding, pass "
                    "--encoding."
                )
            else:
                record.errors.append(f"{name}: is not UTF-8; pass the encoding, such as --encoding cp1252")
    return records


def _find_header(lines: list[str]) -> tuple[int, str]:
    """Return the header row's line index and its delimiter.

    The header row is the first line that has the heading `url` and at least one other known heading.
    """
    for index, line in enumerate(lines):
        for delimiter in _DELIMITERS:
            names = {find_field(cell) for cell in line.split(delimiter)} - {None}
            if "url" in names and len(names) > 1:
                return index, delimiter
    raise SourceError('The file has no header row with the columns "url" and "event_types".')


def _read_rows(lines: list[str], header_index: int, delimiter: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the number of the line on which each row starts, and the row's trimmed cells."""
    reader = csv.reader(lines[header_index:], delimiter=delimiter, skipinitialspace=True, strict=True)
    line_number = header_index + 1
    try:
        for cells in reader:
            yield line_number, [trim(cell) for cell in cells]
            line_number = header_index + reader.line_num + 1
    except csv.Error as error:
        raise SourceError(
            f"Line {line_number} is not valid CSV: {error}. Check its quotation marks."
        ) from None


def _check_headings(headings: Iterable[str]) -> None:
    """Reject unknown columns, because ignoring a column such as `deleted` could misdirect events."""
    if unknown := sorted(sanitize_name(each) for each in set(headings) if is_unknown_heading(each)):
        raise SourceError(
            f"The file has unknown columns: {', '.join(unknown[:20])}. Rename them, or pass --ignore-unknown."
        )


def _parse_documents(text: str) -> Iterator[Any]:
    """Yield each top-level JSON value. JSON Lines files have several, and plain JSON files have one."""
    decoder, position = json.JSONDecoder(object_pairs_hook=_build_object), 0
    while start := _NON_SPACE.search(text, position):
        try:
            document, position = decoder.raw_decode(text, start.start())
        except (ValueError, RecursionError) as error:
            raise SourceError(f"The file is not valid JSON: {error}.") from None
        yield document


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object. Raise ValueError if a name is repeated with a different value."""
    result: dict[str, Any] = {}
    for name, value in pairs:
        if result.setdefault(name, value) != value:
            raise ValueError(f'an object has two values for "{sanitize_name(name)}"')
    return result


def _extract_items(document: Any) -> list[Any]:
    """Return the endpoints in a document, which is one endpoint, a list, or an object around a list."""
    if isinstance(document, dict) and "url" not in map(find_field, document):
        document = document.get("endpoints", document.get("data", document))
    return document if isinstance(document, list) else [document]
