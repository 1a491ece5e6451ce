"""Find the endpoints in a JSON file, in the layouts that Django, DRF and pandas write."""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from ..core.text.cells import is_missing
from ..core.text.untrusted import sanitize_name
from .columns import find_field
from .records import SourceError

# Files that were concatenated can have a byte order mark between their documents.
_DOCUMENT_START: Final = re.compile(r"[^\s\ufeff]")
_LIST_NAMES: Final = ("endpoints", "data", "results", "webhooks", "items")


class Items(NamedTuple):
    """The endpoints in a file, and how many more the pages of an API say that there are."""

    items: list[Any]
    has_more: bool


def find_items(text: str) -> Items:
    """Return the endpoints in JSON or JSON Lines. Raise SourceError if the text is malformed."""
    documents = [item for document in _parse_documents(text) for item in _as_list(document)]
    items = [item for document in documents for item in _extract_items(document)]
    if items and all(map(_is_fixture_object, items)):
        items = _read_fixture(items)
    pages = [page for page in documents if isinstance(page, dict) and "results" in page]
    counts = [page["count"] for page in pages if isinstance(page.get("count"), int)]
    has_more = max(counts) > len(items) if counts else bool(pages) and all(page.get("next") for page in pages)
    return Items(items, has_more)


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _parse_documents(text: str) -> Iterator[Any]:
    """Yield each top-level JSON value. JSON Lines files have several, and plain JSON files have one."""
    decoder = json.JSONDecoder(object_pairs_hook=_build_object)
    position = 0
    while start := _DOCUMENT_START.search(text, position):
        try:
            document, position = decoder.raw_decode(text, start.start())
        except (ValueError, RecursionError) as error:
            raise SourceError(f"The file is not valid JSON: {error}.") from None
        yield document


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object. Raise ValueError if a name is repeated with a different value."""
    result: dict[str, Any] = {}
    for name, value in pairs:
        if result.setdefault(name, value) != value and not (is_missing(value) and is_missing(result[name])):
            raise ValueError(f'an object has two values for "{sanitize_name(name)}"')
    return result


def _extract_items(document: Any) -> list[Any]:
    """Return the endpoints in a document, which is one endpoint, a data frame or an object around a list."""
    if not isinstance(document, dict) or not document:
        return [document]
    is_nested = all(isinstance(value, dict) for value in document.values())
    if "url" in map(find_field, document):
        if is_nested:  # The default layout of pandas has one object for each column.
            labels = dict.fromkeys(label for column in document.values() for label in column)
            return [{name: column.get(label) for name, column in document.items()} for label in labels]
        return [document]
    for name in filter(document.__contains__, _LIST_NAMES):
        rows = _as_list(document[name])
        if isinstance(columns := document.get("columns"), list):  # The "split" layout of pandas.
            return [
                dict(zip(map(str, columns), row, strict=True))
                if isinstance(row, list) and len(row) == len(columns)
                else row
                for row in rows
            ]
        return rows
    return list(document.values()) if is_nested else [document]


def _is_fixture_object(item: object) -> bool:
    return isinstance(item, dict) and item.keys() - {"pk"} == {"model", "fields"}


def _read_fixture(objects: list[dict[str, Any]]) -> list[Any]:
    """Return the rows in the output of `dumpdata`. The primary key is the default ID."""
    if len(models := {sanitize_name(str(item["model"])) for item in objects}) > 1:
        raise SourceError(
            f"The file has several models: {', '.join(sorted(models)[:20])}. "
            "Dump only the model of the endpoints."
        )
    rows = []
    for item in objects:
        row = item["fields"]
        if isinstance(row, dict):
            values = {find_field(name): value for name, value in row.items()}
            if isinstance(events := values.get("events"), list) and int in map(type, events):
                raise SourceError(
                    "The event types are primary keys of another model. Dump the file with "
                    "--natural-foreign, or replace them with the names."
                )
            if is_missing(values.get("external_id")):
                row = {**row, "id": item.get("pk")}
        rows.append(row)
    return rows
