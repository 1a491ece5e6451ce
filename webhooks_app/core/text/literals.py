"""Read the text that programs write for lists and objects: JSON, Python and NumPy reprs, and SQL arrays."""

import ast
import csv
import json
import re
from contextlib import suppress
from typing import Any, Final

_STRING: Final = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*\""""
# NumPy separates an array's items with whitespace. Python would join such strings into one.
_UNSEPARATED_ITEM: Final = re.compile(rf"({_STRING}|(?<![\w.])[\w.]++(?!['\"]))(\s+(?=[-\w.'\"]))?")
_QUERY_SET: Final = re.compile(r"<\w*QuerySet (\[.*\])>", re.DOTALL)
# The repr of these types is a call whose first argument is the value. `c` is R's vector.
_WRAPPER: Final = re.compile(
    r"(?:\w+\.)?(?:UUID|ObjectId|Decimal|bytearray|array|set|frozenset|dict_keys|dict_values|OrderedDict|c"
    r"|str_|bool_|u?int\d+|float\d+)"
)
_CONSTANTS: Final = {"true": True, "false": False, "null": None, "nan": None}


class UnreadableValue(ValueError):
    """The text is a literal, but the program that wrote it has lost a part of the value."""


def read_literal(text: str, *, is_list: bool = False) -> Any:
    """Return the JSON value for JSON or a Python repr. Raise ValueError if the text is neither."""
    with suppress(ValueError, RecursionError):
        return json.loads(text)
    if is_list:
        text = match[1] if (match := _QUERY_SET.fullmatch(text)) else text
        text = _UNSEPARATED_ITEM.sub(lambda item: f"{item[1]}," if item[2] else item[1], text)
    try:
        return _evaluate(ast.parse(text.strip(), mode="eval").body)
    except UnreadableValue:
        raise
    except ValueError, TypeError, SyntaxError, MemoryError, RecursionError:
        raise ValueError("must be valid JSON") from None


def _evaluate(node: ast.AST | None) -> Any:
    match node:
        case ast.List(items) | ast.Tuple(items) | ast.Set(items):
            return [_evaluate(item) for item in items]
        case ast.Dict(keys, values):
            return {str(_evaluate(key)): _evaluate(value) for key, value in zip(keys, values, strict=True)}
        case ast.Call(function, arguments) if _WRAPPER.fullmatch(name := ast.unparse(function)):
            items = list(map(_evaluate, arguments))
            argument: Any = items[0] if items and name != "c" else items
            return dict(argument) if name == "OrderedDict" else argument
        case ast.Name(name) if name.lower() in _CONSTANTS:
            return _CONSTANTS[name.lower()]
    value = ast.literal_eval(node)  # type: ignore[arg-type]
    if value in (..., "...(remaining elements truncated)..."):
        raise UnreadableValue("was shortened with ... by the program that wrote it; export it as JSON")
    if isinstance(value, complex):
        raise TypeError
    return decode_bytes(value) if isinstance(value, bytes) else value


def decode_bytes(value: bytes) -> str:
    """Return the text in a binary column."""
    with suppress(UnicodeDecodeError):
        if (text := value.decode()).strip().isprintable():
            return text
    raise UnreadableValue("is binary data instead of text; export the value as its receiver has it")


def read_sql_array(text: str) -> list[str | None]:
    """Return the items of a PostgreSQL array such as `{a,"b c",NULL}`."""
    items = next(csv.reader([text[1:-1]], escapechar="\\", skipinitialspace=True), [])
    return [None if item == "NULL" and '"NULL"' not in text else item for item in items]
