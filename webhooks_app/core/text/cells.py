"""Parse the values in exported files.

A parser returns the value that the exporting program meant, or None if that is no value. If the export has
damaged the value, the parser raises ValueError with a message that names the cause and omits the value.
"""

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from ..validation import InvalidValue
from .literals import UnreadableValue, decode_bytes, read_literal, read_sql_array
from .times import parse_time
from .trimming import trim

# Databases, their clients and programming languages write these words for a missing value.
NULL: Final = re.compile(r"NULL|null|None|NaN|nan|NaT|<NA>|N/A|n/a|\\N|[(\[<](?:NULL|null)[)\]>]")
# These words can also be names, such as NA for North America.
POSSIBLE_NULL: Final = re.compile(r"NA|none|Null|nil|undefined|-")

# Spreadsheets write booleans in the user's language. MySQL writes a bit as b'1' or 0x01, and Access uses -1.
_TRUE: Final = "true t yes y on 1 1.0 -1 b'1' 0x01 wahr ja vrai oui verdadero sí verdadeiro vero waar doğru"
_FALSE: Final = "false f no n off 0 0.0 b'0' 0x00 falsch nein faux non falso onwaar yanlış yanliş"
_BOOLEANS: Final = dict.fromkeys(_TRUE.split(), True) | dict.fromkeys(_FALSE.split(), False)

# The text that a language writes for an object that has no text form, and a client for a binary column.
_OBJECT: Final = re.compile(
    r"<.* at 0x[0-9a-fA-F]+>|<[A-Z]\w*: .*>|<Buffer .*>|\w+ object \(.*\)|\w+\.[A-Z]\w*\.None|\[object \w+\]"
    r"|System\.[\w.]+\[\]|\[[BL][\w.;]*@[0-9a-f]+|[(\[]?BLOB(?: - .*)?[)\]]?|\[binary data\]"
)
_TYPED_REPR: Final = re.compile(r"b(['\"]).*\1|[\w.]+\(.*\)", re.DOTALL)
_QUOTED: Final = re.compile(r"""'[^']*'|"[^"]*"|[(\[]('[^']*'|\d+),[)\]]""")
_LIST_START: Final = re.compile(
    r"""[\[(<"']|b['"]|[\w.]+\(|\{\s*(?:[\w.]+\(|".*":)|\{(?:.*,)?\s*b?'""", re.DOTALL
)
_MASK: Final = re.compile(
    r"\*{8}|^\*{4}|\*{4}$|[•●]{2}|…|[\[<](?:redacted|filtered)[\]>]"
    # A short mask could be part of a password, unless little else is left.
    r"|^[\w +/=.-]{0,16}\*{4}[* -]*+[\w+/=-]{0,8}$|^[\w-]{0,12}(?:\*{3}|\.{3})[\w-]{0,6}$"
    r"|^(?:\w{0,12}[_ ])?(?:x{8,}\w{0,4}|redacted|[\[<(](?:redacted|filtered|hidden|masked|removed)[\]>)])$",
    re.IGNORECASE,
)
# Anyone could guess these secrets and forge a signature.
_PLACEHOLDER: Final = re.compile(r"\W*(?:none|null|nil|nan|n/?a|undefined|redacted)\W*|[-*•]+", re.IGNORECASE)
# Fernet tokens, which the encrypted fields for Django store, and password hashes.
_ENCRYPTED: Final = re.compile(
    r"gAAAAA[\w=-]{90,}|(?:pbkdf2_sha\d+|argon2|bcrypt_sha256|scrypt|\$2[aby])\$.{40,}"
)
# PostgreSQL writes a binary column as \x61, and MySQL as 0x61.
_HEX_BYTES: Final = re.compile(r"(\\{1,2}|0)x((?:[0-9a-fA-F]{2})+)")
_MIN_HEX_BYTES: Final = 12
_HSTORE_ARROW: Final = re.compile(r'("(?:[^"\\]|\\.)*")(=>)?')
_SEPARATORS: Final = r"[,;|\r\n]"
_HIDDEN_MESSAGE: Final = "is a placeholder for a missing or hidden value; export the real value"


def parse_text(value: object) -> str:
    """Return a string, or a whole number as text."""
    if isinstance(value, float) and value.is_integer() and abs(value) < 1e15:
        value = int(value)  # Data frames convert integer columns with empty cells to floats.
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise ValueError("must be a string")
    return str(value)


def parse_lowercase(value: object) -> str:
    """Parse a keyword that is written in lower case."""
    return parse_text(value).lower()


def parse_uppercase(value: object) -> str:
    """Parse a keyword that is written in upper case."""
    return parse_text(value).upper()


def parse_boolean(value: object) -> bool:
    """Parse a word or digit that means true or false."""
    result = _BOOLEANS.get(trim(str(value)).lower())
    if result is None:
        raise ValueError("must be true or false")
    return result


def parse_integer(value: object) -> int:
    """Parse a whole number, which a data frame or a spreadsheet can write as 10.0."""
    if not (match := re.fullmatch(r"(-?[0-9]{1,9})(?:[.,]00?)?", trim(str(value)))):
        raise ValueError("must be a whole number")
    return int(match[1])


def parse_datetime(value: object) -> datetime:
    """Parse a time with a time zone."""
    try:
        return parse_time(str(value))
    except InvalidValue as error:
        raise ValueError(error.message) from None


def parse_json(value: object) -> Any:
    """Parse JSON, a Python repr or PostgreSQL's hstore. The JSON can itself be encoded as a JSON string."""
    if not isinstance(value, str):
        return value
    if NULL.fullmatch(value):
        return None
    if re.match(r'"[^"]*"=>', value):
        value = "{" + _HSTORE_ARROW.sub(lambda part: f"{part[1]}:" if part[2] else part[1], value) + "}"
    result = read_literal(value)
    return parse_json(result) if isinstance(result, str) and result.startswith(("{", "[")) else result


def _unwrap_repr(text: str) -> str:
    """Return the text in a repr such as `b'abc'` or `UUID('…')`, or else the text itself."""
    if _OBJECT.fullmatch(text):
        raise UnreadableValue("describes an object instead of its value; export the value itself")
    if _TYPED_REPR.fullmatch(text):
        try:
            return parse_text(read_literal(text))
        except UnreadableValue:
            raise
        except ValueError:
            pass
    return text


def parse_id(value: object) -> str:
    """Parse an ID, which can be written as a repr, in quotation marks or as a row of `values_list()`."""
    text = _unwrap_repr(parse_text(value))
    if match := _QUOTED.fullmatch(text):
        return match[1].strip("'") if match[1] else text[1:-1]
    return text


def parse_list(value: object, separators: str = _SEPARATORS) -> list[str] | None:
    """Parse a list of IDs or names. Missing and repeated items are dropped."""
    if isinstance(value, str):
        if NULL.fullmatch(value):
            return None
        value = _split_list(trim(value), separators)
    if isinstance(value, dict):
        raise ValueError("must be a list")
    # `values_list()` and Django's natural keys put each item in a list of its own.
    items = [
        item[0] if isinstance(item, list) and len(item) == 1 else item
        for item in (value if isinstance(value, list) else [value])
    ]
    return list(dict.fromkeys(_unwrap_repr(parse_text(item)) for item in items if not is_missing(item)))


def _split_list(text: str, separators: str) -> object:
    if _LIST_START.match(text):
        try:
            result = read_literal(text, is_list=True)
        except UnreadableValue:
            raise
        except ValueError:
            if re.match(r"<\w*QuerySet|\[.*[\"'<(\[]|\[[^\]]*$", text):
                raise ValueError("must be valid JSON, or names that are separated by commas") from None
        else:
            if isinstance(result, str):
                return _split_list(result, separators)
            if isinstance(result, list | dict) or not text.startswith("("):
                return result
    if text.startswith("{") and text.endswith("}") and '"' in text and not re.search(r"[\r\n]", text):
        return read_sql_array(text)
    is_enclosed = text[:1] + text[-1:] in ("{}", "[]")
    parts = re.split(separators, text[1:-1] if is_enclosed else _unwrap_repr(text))
    return [parse_id(item).strip('"') for part in parts if (item := trim(part)) and not NULL.fullmatch(item)]


def parse_names(value: object) -> list[str] | None:
    """Parse a list of names that cannot contain spaces, such as event types."""
    return parse_list(value, r"[,;|\s]")


def is_missing(value: object) -> bool:
    """Return whether a value is null, empty or NaN, which data frames use for a missing value."""
    return value in (None, "") or value != value


def parse_url(value: object) -> str:
    """Parse a URL, in which an export can have masked a token."""
    url = parse_id(value)
    if re.search(r"\*{4}|:\*{3}@|[•●]{2}|…|\[(?:redacted|filtered)\]", url, re.IGNORECASE):
        raise ValueError("is masked or shortened; export the complete URL")
    return url


def parse_credentials(value: object) -> Any:
    """Parse JSON whose strings can be secrets."""
    result = parse_json(value)
    if any(_MASK.search(json.loads(text)) for text, _ in _HSTORE_ARROW.findall(json.dumps(result))):
        raise ValueError(_HIDDEN_MESSAGE)
    return result


def parse_headers(value: object) -> list[dict[str, Any]] | None:
    """Parse a list of headers, or an object that maps their names to their values."""
    return _list_headers(parse_credentials(value))


def _list_headers(headers: Any) -> list[dict[str, Any]] | None:
    if isinstance(headers, dict):
        return [{"name": name, "value": text} for name, text in headers.items()]
    if headers is None or (isinstance(headers, list) and all(isinstance(item, dict) for item in headers)):
        return headers
    raise ValueError('must be an object such as {"X-Team": "billing"}')


def parse_secret(value: object) -> str:
    """Parse a secret, which can come from a binary column."""
    text = _unwrap_repr(parse_text(value))
    if (match := _HEX_BYTES.fullmatch(text)) and match[1] != "0":
        text = decode_bytes(bytes.fromhex(match[2]))
    elif match and len(match[2]) >= 2 * _MIN_HEX_BYTES:
        with suppress(UnreadableValue):  # A random secret can start with 0x, but does not decode to text.
            text = decode_bytes(bytes.fromhex(match[2]))
    if _MASK.search(text):
        raise ValueError(_HIDDEN_MESSAGE)
    if _ENCRYPTED.fullmatch(text):
        raise ValueError("is encrypted or hashed; export the value that the receiver has")
    if _QUOTED.fullmatch(text):
        raise ValueError("is enclosed in quotation marks; remove them")
    return _parse_verbatim_secret(text)


def _parse_verbatim_secret(value: object) -> str:
    if _PLACEHOLDER.fullmatch(text := parse_text(value)):
        raise ValueError(_HIDDEN_MESSAGE)
    return text


def parse_secrets(value: object, parse_item: Callable[[object], str] = parse_secret) -> list[str] | None:
    """Parse a list of secrets. They are never split at a separator, which can be part of a secret."""
    if isinstance(value, str):
        if NULL.fullmatch(value):
            return None
        is_sql_array = re.fullmatch(r"\{[^'\r\n]*\}", value) and '":' not in value
        value = read_sql_array(value) if is_sql_array else read_literal(value, is_list=True)
    if not isinstance(value, list):
        raise ValueError("must be a JSON list")
    return [parse_item(item) for item in value]


def _parse_verbatim_list(value: object) -> list[str]:
    if isinstance(value, str) and not value.startswith("["):
        value = [item for part in re.split(_SEPARATORS, value) if (item := trim(part))]
    if not isinstance(items := parse_json(value), list):
        raise ValueError("must be a list")
    return list(dict.fromkeys(map(parse_text, items)))


# Maps the parsers that look for notation or damage to parsers that take the value as it is written.
VERBATIM_PARSERS: Final[Mapping[Callable[..., Any], Callable[[object], Any]]] = {
    parse_id: parse_text,
    parse_url: parse_text,
    parse_list: _parse_verbatim_list,
    parse_credentials: parse_json,
    parse_headers: lambda value: _list_headers(parse_json(value)),
    parse_secret: _parse_verbatim_secret,
    parse_secrets: lambda value: parse_secrets(value, _parse_verbatim_secret),
}
