"""Read endpoints from CSV and JSON files, including files that were saved by a spreadsheet."""

import codecs
import csv
import io
import json
import re
from collections.abc import Collection, Iterable, Iterator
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
# The escapes of MySQL and of PostgreSQL's COPY, and the characters that they represent.
_ESCAPES: Final = dict(zip("0bfnrtv", "\0\b\f\n\r\t\v", strict=True)) | {char: char for char in '\\"\n'}


class FileOptions(NamedTuple):
    """The options of `webhooks_import` that say how to read a file."""

    encoding: str | None = None
    ignore_unknown: bool = False
    ignore_columns: Collection[str] = ()
    verbatim: Collection[str] = ()
    backslashes: str | None = None


def read_csv(content: bytes, options: FileOptions) -> list[Record]:
    """Return a record for each row below the header. Raise SourceError if the file is malformed."""
    text = _decode(content, options.encoding)
    if options.backslashes == "escape":
        # MySQL escapes only the second character of a value's CRLF. The first would end the row.
        text = re.sub(r"\r(?=\\[n\n])", "", text)
    # Files that were concatenated have several byte order marks.
    lines = [line.lstrip("\ufeff") for line in io.StringIO(text, newline=None)]
    (_, headings), *rows = _read_table(lines, options.backslashes)
    skipped = _select_columns(filter(None, headings), options)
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
        if any(cells[len(headings) :]):
            record.errors = ["a value has no column heading; quote values that contain the delimiter"]
        elif any(cell and not heading for heading, cell in pairs) and not options.ignore_unknown:
            record.errors = ["a value has no column heading; add the heading, or pass --ignore-unknown"]
        # Detect a truncated file. A short row is not enough, because some programs omit empty cells at the
        # end of a row. Those programs still end the row with a line break.
        if line_number == len(lines) and not lines[-1].endswith("\n") and any(headings[len(cells) :]):
            record.errors.append("the file ends in the middle of this row; export it again")
        records.append(record)
    return records


def read_json(content: bytes, options: FileOptions) -> list[Record]:
    """Return a record for each endpoint in JSON or JSON Lines. Raise SourceError if the file is malformed."""
    items, has_more = find_items(_decode(content, options.encoding))
    headings = (name for item in items if isinstance(item, dict) for name in item)
    skipped = _select_columns(headings, options)
    verbatim = _find_verbatim_fields(options)
    records = []
    for number, item in enumerate(items, 1):
        if isinstance(item, dict):
            pairs = [pair for pair in item.items() if pair[0] not in skipped]
            records.append(build_record(f"item {number}", pairs, is_csv=False, verbatim=verbatim))
        else:
            records.append(Record(f"item {number}", errors=["must be a JSON object"]))
    if has_more:
        records.append(
            Record("other pages", errors=["the file has only a part of the list; add the other pages"])
        )
    return records


def _decode(content: bytes, encoding: str | None) -> str:
    """Return the file's text. A byte order mark takes precedence over `encoding`."""
    # These bytes start a ZIP archive (including .xlsx), an .xls workbook and a gzip file.
    if content.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0", b"\x1f\x8b")):
        raise SourceError("The file is a workbook or an archive. Save it as CSV or JSON.")
    has_mark = content.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    if has_mark or not encoding:
        encoding = json.detect_encoding(content)
    try:
        # Remove the byte order mark, and the end-of-file character that some Windows programs append.
        text = content.decode(encoding).lstrip("\ufeff").rstrip("\x1a")
    except UnicodeError, LookupError:
        if has_mark:
            raise SourceError("The file mixes encodings, or is truncated. Export it again.") from None
        raise SourceError(
            f"The file is not {encoding}. Pass its encoding, such as --encoding cp1252 for Excel on Windows."
        ) from None
    if text.startswith("\xef\xbb\xbf"):
        raise SourceError(
            "The file was encoded twice: a program has read its UTF-8 as Windows-1252. Export it again."
        )
    if not trim(text):
        raise SourceError("The file is empty.")
    return text


def _read_table(lines: list[str], backslashes: str | None) -> list[tuple[int, list[str]]]:
    """Return the header row and the rows below it, with their line numbers."""
    header_index, delimiter = _find_header(lines)
    escapes = _ESCAPES | {delimiter: delimiter}
    if backslashes == "escape":
        # The CSV reader only removes a backslash, so it would read \t as t, and \N as N.
        lines = [
            re.sub(r"(?s)\\(.)", lambda match: "\\" + escapes.get(match[1], match[0]), line) for line in lines
        ]
    elif backslashes is None:
        for line_number, line in enumerate(lines[header_index:], header_index + 1):
            if any(f"\\{char}" in line for char in escapes):
                raise SourceError(
                    f"Line {line_number} has a backslash that could be an escape. Pass --backslashes escape "
                    "if MySQL or the text format of COPY wrote the file, or else --backslashes literal."
                )
    return list(_read_rows(lines, header_index, delimiter, "\\" if backslashes == "escape" else None))


def _find_header(lines: list[str]) -> tuple[int, str]:
    """Return the header row's line index and its delimiter.

    The header row is the first line that has the heading `url` and at least one other known heading.
    """
    for index, line in enumerate(lines):
        for delimiter in _DELIMITERS:
            names = {find_field(cell) for cell in line.split(delimiter)} - {None}
            if "url" in names and len(names) > 1:
                if "\0" in line:
                    raise SourceError(
                        "The header row contains NUL. Pass the file's encoding, such as --encoding utf-16-le."
                    )
                return index, delimiter
    raise SourceError('The file has no header row with the columns "url" and "event_types".')


def _read_rows(
    lines: list[str], header_index: int, delimiter: str, escapechar: str | None
) -> Iterator[tuple[int, list[str]]]:
    """Yield the number of the line on which each row starts, and the row's trimmed cells."""
    reader = csv.reader(
        lines[header_index:], delimiter=delimiter, escapechar=escapechar, skipinitialspace=True, strict=True
    )
    line_number = header_index + 1
    try:
        for cells in reader:
            yield line_number, [trim(cell) for cell in cells]
            line_number = header_index + reader.line_num + 1
    except csv.Error as error:
        raise SourceError(
            f"Line {line_number} is not valid CSV: {error}. Check its quotation marks."
        ) from None


def _select_columns(headings: Iterable[str], options: FileOptions) -> set[str]:
    """Return the headings that --ignore-columns lists.

    Unknown columns are rejected by default, because ignoring one such as `deleted` could misdirect events.
    """
    ignored_names = {name.casefold() for name in options.ignore_columns}
    headings = set(headings)
    skipped = {heading for heading in headings if heading.casefold() in ignored_names}
    unknown = sorted(map(sanitize_name, filter(is_unknown_heading, headings - skipped)))
    if unknown and not options.ignore_unknown:
        raise SourceError(
            f"The file has unknown columns: {', '.join(unknown[:20])}. Rename them, or list them in "
            "--ignore-columns."
        )
    return skipped


def _find_verbatim_fields(options: FileOptions) -> set[str]:
    if unknown := [heading for heading in options.verbatim if find_field(heading) is None]:
        raise SourceError(f"--verbatim has unknown columns: {', '.join(map(sanitize_name, unknown))}.")
    return set(filter(None, map(find_field, options.verbatim)))
