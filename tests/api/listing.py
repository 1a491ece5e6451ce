"""The API's lists, and a way to read all of their pages."""

from typing import Any

from tests.support.api.client import Api
from tests.support.api.every import PLATFORM, operations


def walk(api: Api, path: str, **query: Any) -> list[list[str]]:
    pages, cursor = [], None
    while True:
        response = api.get(path, {**query, **({"cursor": cursor} if cursor else {})}).json()
        pages.append([row["id"] for row in response["data"]])
        cursor = response["next_cursor"]
        if cursor is None:
            return pages


# The path of every list without an id in it, and its parameters.
LISTS = {
    path: frozenset(each.query().fields)
    for _, path, each in operations()
    if each.query and "cursor" in each.query().fields and "{" not in path and path[1:] not in PLATFORM
}
