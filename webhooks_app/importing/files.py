"""Read endpoints from CSV and JSON files, including files that were saved by a spreadsheet."""

import csv
import io
import json
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import zip_longest
from typing import Final, NamedTuple

from ..core.text.trimming import trim
from ..core.text.untrusted import sanitize_name
from .columns import build_record, find_field, is_unknown_heading
from .documents import find_items
from .records import Record, SourceError

_DELIMITERS: Final = ",;\t|"
# The lines and the row count that psql, MySQL, SQL Server and Markdown put around a table.
_DECORATION: Final = re.compile(
    r"[-+|:,;\s]*---[-+|:,;\s]*|\(\d+ rows?( affected)?\)|\d+ rows? in set.*|\\\.|```\w*"
)
# The fields that version 0.3.0 of this package read. With --ignore-unknown, it skipped the columns for all
# other fields, and a column such as `source` can have another meaning in a file that was written for it.
_ALWAYS_READ: Final = frozenset(
    "url external_id tenant_id partner_id secret existing_secrets signing description format policy method "  # noqa: SIM905
    "environment ordering filter metadata rate_limit policy_overrides authentication events channels headers "
    "identity_ids enabled disabled".split()
)


class FileOptions(NamedTuple):
    """The options of `webhooks_import` that say how to read a file."""

    encoding: str | None = None
    ignore_unknown: bool = False
    ignore_columns: Collection[str] = ()
    verbatim: Collection[str] = ()


def read_csv(content: bytes, options: FileOptions) -> list[Record]:
    """Return a record for each row below the header. Raise SourceError if the file is malformed."""
    text, is_encoding_guessed = _decode(content, options.encoding)
    # Files that were concatenated have several byte order marks.
    lines = [line.lstrip("\ufeff") for line in io.StringIO(text, newline=None)]
    (_, headings), *rows = _read_table(lines)
    skipped, warnings = _select_columns(filter(None, headings), options)
    # Skip empty rows, and repeated header rows in files that were concatenated.
    rows = [
        (line_number, cells)
        for line_number, cells in rows
        if any(cells) and cells != headings and not _DECORATION.fullmatch(trim(lines[line_number - 1]))
    ]
    # pandas and R write the row numbers in a first column without a heading.
    if not headings[0] and all(cells[0].isdigit() for _, cells in rows):
        headings[0] = "index"
    verbatim = _find_verbatim_fields(options)
    records = []
    for line_number, cells in rows:
        pairs = [pair for pair in zip_longest(headings, cells, fillvalue="") if pair[0] not in skipped]
        record = build_record(f"line {line_number}", pairs, is_csv=True, verbatim=verbatim)
        record.warnings += warnings
        if any(cells[len(headings) :]):
            record.errors = ["a value has no column heading; quote values that contain the delimiter"]
        elif any(cell and not heading for heading, cell in pairs) and not options.ignore_unknown:
            record.errors = ["a value has no column heading; add the heading, or pass --ignore-unknown"]
        # Detect a truncated file. A short row is not enough, because some programs omit empty cells at the
        # end of a row. Those programs still end the row with a line break.
        if line_number == len(lines) and not lines[-1].endswith("\n") and any(headings[len(cells) :]):
            record.errors.append("the file ends in the middle of this row; export it again")
        records.append(record)
    return _check_guessed_text(records) if is_encoding_guessed else records


def read_json(content: bytes, options: FileOptions) -> list[Record]:
    """Return a record for each endpoint in JSON or JSON Lines. Raise SourceError if the file is malformed."""
    text, is_encoding_guessed = _decode(content, options.encoding)
    items, has_more = find_items(text)
    headings = (name for item in items if isinstance(item, dict) for name in item)
    skipped, warnings = _select_columns(headings, options)
    verbatim = _find_verbatim_fields(options)
    records = []
    for number, item in enumerate(items, 1):
        if isinstance(item, dict):
            pairs = [pair for pair in item.items() if pair[0] not in skipped]
            records.append(build_record(f"item {number}", pairs, is_csv=False, verbatim=verbatim))
            records[-1].warnings += warnings
        else:
            records.append(Record(f"item {number}", errors=["must be a JSON object"]))
    if has_more:
        records.append(
            Record("other pages", errors=["the file has only a part of the list; add the other pages"])
        )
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
    if text.startswith("\xef\xbb\xbf"):  # A program has read UTF-8 with a byte order mark as Windows-1252.
        try:
            text = text.encode("cp1252").decode()
        except UnicodeError:
            text, is_encoding_guessed = text[3:], True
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


def _read_table(lines: list[str]) -> list[tuple[int, list[str]]]:
    """Return the header row and the rows below it, with their line numbers."""
    header_index, delimiter = _find_header(lines)
    try:
        return list(_read_rows(lines, header_index, delimiter))
    except SourceError:
        # MySQL escapes a quotation mark with a backslash instead of doubling it.
        unescaped = [
            re.sub(r'\\(["\\])', lambda match: '""' if match[1] == '"' else "\\", line) for line in lines
        ]
        with suppress(SourceError):
            return list(_read_rows(unescaped, header_index, delimiter))
        raise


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


def _select_columns(headings: Iterable[str], options: FileOptions) -> tuple[set[str], list[str]]:
    """Return the headings to skip, and warnings about them.

    Unknown columns are rejected by default, because ignoring one such as `deleted` could misdirect events.
    """
    ignored_names = {name.casefold() for name in options.ignore_columns}
    headings = set(headings)
    skipped = {heading for heading in headings if heading.casefold() in ignored_names}
    if options.ignore_unknown:
        optional = sorted(
            heading for heading in headings - skipped if (find_field(heading) or "url") not in _ALWAYS_READ
        )
        return skipped.union(optional), [
            f"The column {sanitize_name(heading)} was skipped. To import it, use --ignore-columns instead of "
            "--ignore-unknown."
            for heading in optional
        ]
    if unknown := sorted(map(sanitize_name, filter(is_unknown_heading, headings - skipped))):
        raise SourceError(
            f"The file has unknown columns: {', '.join(unknown[:20])}. Rename them, or list them in "
            "--ignore-columns."
        )
    return skipped, []


def _find_verbatim_fields(options: FileOptions) -> set[str]:
    if unknown := [heading for heading in options.verbatim if find_field(heading) is None]:
        raise SourceError(f"--verbatim has unknown columns: {', '.join(map(sanitize_name, unknown))}.")
    return set(filter(None, map(find_field, options.verbatim)))
