"""Add the fields that an example omits, although its class always writes them."""

from collections.abc import Iterable
from copy import deepcopy
from functools import reduce
from operator import getitem
from typing import Any

from ..core.schemas.examples import build_example
from ..core.schemas.refs import Schema, resolve
from .schemas import compile_schema


def complete_example(name: str, example: Any, schema: Schema, *, use_defaults: bool) -> Any:
    """Return a copy of an example with a default or made-up value for each missing field.

    `schema` must be normalized.
    """
    completed = deepcopy(example)
    for error in _list_missing_fields(compile_schema(name, schema).iter_errors(example)):
        properties = _find_subschema(schema, error.schema_path[:-1]).get("properties", {})
        field = properties.get(error.kind.property, {})
        if use_defaults and "default" in field:
            value = field["default"]
        else:
            value = build_example({**field, "$defs": schema.get("$defs", {})})
        reduce(getitem, error.instance_path, completed)[error.kind.property] = value
    return completed


def _list_missing_fields(errors: Iterable[Any]) -> list[Any]:
    """Return the errors about missing fields, or none if adding those fields would not fix all errors."""
    missing = []
    for error in errors:
        if error.schema_path[-1:] == ["required"]:
            missing.append(error)
        elif branches := list(filter(None, map(_list_missing_fields, getattr(error.kind, "context", ())))):
            closest_branch = min(branches, key=len)
            missing += closest_branch
        else:
            return []
    return missing


def _find_subschema(root: Schema, path: Iterable[str | int]) -> Any:
    """Follow an error's path. It includes the references only in earlier versions of jsonschema-rs."""
    node: Any = root
    for step in path:
        node = resolve(node[step], root) if step == "$ref" else node[step]
    return node
