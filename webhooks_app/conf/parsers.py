"""Parsers for setting values.

Each parser returns the normalized value, or raises TypeError or ValueError with a message that completes
the sentence "WEBHOOKS[key] ...".
"""

import base64
import ipaddress
import re
from collections.abc import Callable, Mapping
from pathlib import PurePath
from typing import Any
from urllib.parse import urlsplit

from django.core.exceptions import ValidationError
from django.core.validators import validate_email
from django.utils.functional import Promise

from ..core.addresses.host_patterns import parse_exact_host
from ..core.addresses.ports import Ports
from ..core.addresses.ssrf import Refused, Rules, parse_url
from ..core.events.payload import DROP, HASH
from ..core.formats.cloudevents import SOURCE
from ..core.http.headers import check_header
from ..core.matching.subscriptions import check_patterns
from ..core.retries.rate import Rate, parse_rate
from ..core.text.trimming import trim
from ..core.validation import InvalidValue

KEY_BYTES = 32
MAX_NODE_NAME_LENGTH = 64
MAX_DISPLAY_NAME_LENGTH = 100
# The default limits of the REST API, in requests per minute. `key` applies to each caller, `tenant` to each
# tenant and `partner` to each partner. `operation` applies to one caller's requests to one expensive
# operation.
API_RATE_LIMITS = {"key": 600, "tenant": 1_800, "partner": 1_800, "operation": 30}


def string(value: Any) -> str:
    if not isinstance(value, str) or not trim(value):
        raise TypeError("must be a non-empty string")
    return trim(value)


def file_path(value: Any) -> str:
    return string(str(value) if isinstance(value, PurePath) else value)


def is_blank(value: Any) -> bool:
    return isinstance(value, str) and not trim(value)


def boolean(value: Any) -> bool:
    if not isinstance(value, bool):
        raise TypeError("must be True or False")
    return value


def integer(minimum: int, maximum: int) -> Callable[[Any], int]:
    def parse(value: Any) -> int:
        if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
            raise ValueError(f"must be a whole number from {minimum} to {maximum}")
        return value

    return parse


def number(minimum: float, maximum: float) -> Callable[[Any], float]:
    def parse(value: Any) -> float:
        if isinstance(value, bool) or not isinstance(value, int | float) or not minimum <= value <= maximum:
            raise ValueError(f"must be a number from {minimum} to {maximum}")
        return float(value)

    return parse


def choice(*names: str) -> Callable[[Any], str]:
    def parse(value: Any) -> str:
        if not isinstance(value, str) or trim(value) not in names:
            raise ValueError(f"must be one of {', '.join(names)}")
        return string(value)

    return parse


def optional(parser: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda value: None if value is None else parser(value)


def lazy_or(parser: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a parser that keeps a lazy string, which cannot be evaluated while Django starts."""
    return lambda value: value if isinstance(value, Promise) else parser(value)


def list_of(parser: Callable[[Any], Any]) -> Callable[[Any], tuple[Any, ...]]:
    """Return a parser for a list. It skips blank entries, which `"a,".split(",")` produces."""

    def parse(value: Any) -> tuple[Any, ...]:
        if isinstance(value, str | bytes) or not isinstance(value, list | tuple | set | frozenset):
            raise TypeError("must be a list")
        return tuple(parser(item) for item in value if not is_blank(item))

    return parse


def ports(value: Any) -> Ports:
    return Ports(list_of(integer(1, 65_535))(value))


def names(value: Any) -> tuple[str, ...]:
    if not (result := list_of(string)(value)):
        raise ValueError("must contain at least one name")
    return result


def display_name(value: Any) -> str:
    name = " ".join(string(value).split())
    if len(name) > MAX_DISPLAY_NAME_LENGTH:
        raise ValueError(f"must have at most {MAX_DISPLAY_NAME_LENGTH} characters")
    return name


def link(value: Any) -> str:
    if not re.fullmatch(r"(?:/|https?://[^/\s])\S*", string(value)):
        raise ValueError("must be a path that starts with /, or an http or https URL")
    return string(value)


def network(value: Any) -> str:
    return str(ipaddress.ip_network(string(value)))


def host_name(value: Any) -> str:
    if not re.fullmatch(r"\.?[a-z0-9-]+(\.[a-z0-9-]+)*", string(value).lower()):
        raise ValueError("must contain host names")
    return string(value).lower()


def header_name(value: Any) -> str:
    try:
        check_header(string(value), "-", path="")
    except InvalidValue as error:
        raise ValueError(error.message) from None
    return string(value)


def event_source(value: Any) -> str:
    if not SOURCE.fullmatch(string(value)):
        raise ValueError("must be a URI, or a path such as /orders, with other characters percent-encoded")
    return string(value)


def master_keys(value: Any) -> tuple[bytes, ...]:
    """Parse the keys. Empty entries come from unset environment variables and are skipped."""
    keys = list_of(lambda key: _master_key(key) if key else None)(() if value is None else value)
    if any(keys) and (not (first := next(iter(value))) or is_blank(first)):
        # The first key encrypts new secrets. If it were skipped, an older key would take its place.
        raise ValueError("has an empty first key: check that its environment variable is set")
    return tuple(filter(None, keys))


def _master_key(value: Any) -> bytes:
    try:
        key = value if isinstance(value, bytes) else base64.b64decode(string(value), validate=True)
    except (ValueError, TypeError) as error:
        raise ValueError("contains a key that is not base64") from error
    if len(key) != KEY_BYTES:
        raise ValueError(f"contains a key of {len(key)} bytes; {KEY_BYTES} are needed")
    return key


def dictionary(value: Any) -> dict[str, Any]:
    if not isinstance(value, Mapping):
        raise TypeError("must be a dict")
    return dict(value)


def redactions(value: Any) -> dict[str, dict[str, str]]:
    """Parse the REDACT setting, which has the form {event type pattern: {data path: action}}."""
    rules: dict[str, dict[str, str]] = {}
    for pattern, paths in dictionary(value).items():
        check_patterns([string(pattern)])
        actions = {string(path): choice(DROP, HASH)(action) for path, action in dictionary(paths).items()}
        rules.setdefault(string(pattern), {}).update(actions)
    return rules


def rates_by_host(value: Any) -> dict[str, Rate | None]:
    rates: dict[str, Rate | None] = {}
    for name, rate in dictionary(value).items():
        try:
            host = parse_exact_host(string(name))
            if host in rates:
                raise ValueError(f"{host} is listed twice")
            rates[host] = parse_rate(rate)
        except (TypeError, ValueError) as error:
            raise ValueError(f"has an invalid entry {name!r}: {error}") from None
    return rates


def api_rate_limits(value: Any) -> dict[str, int]:
    if value is None:
        return {}
    given = dictionary(value)
    if given.keys() - API_RATE_LIMITS.keys():
        raise ValueError(f"contains an unknown bucket; the buckets are {', '.join(API_RATE_LIMITS)}")
    parse, limits = integer(1, 1_000_000), {**API_RATE_LIMITS, **given}
    return {name: parse(limit) for name, limit in limits.items() if limit is not None}


def node_name(value: Any) -> str:
    if len(string(value)) > MAX_NODE_NAME_LENGTH:
        raise ValueError(f"must have at most {MAX_NODE_NAME_LENGTH} characters")
    return string(value)


def email(value: Any) -> str:
    try:
        validate_email(string(value))
    except ValidationError:
        raise ValueError("must contain email addresses") from None
    return string(value)


def url(*schemes: str) -> Callable[[Any], str]:
    def parse(value: Any) -> str:
        try:
            parse_url(string(value), Rules(schemes=schemes, ports=range(1, 65_536)))
        except Refused as error:  # The message omits the URL, which may be a secret.
            raise ValueError(f"cannot be used: {error.message}") from None
        return string(value)

    return parse


def proxy_url(value: Any) -> str:
    parts = urlsplit(string(value))
    if parts.scheme != "http" or not parts.hostname or not parts.port or parts.path.strip("/") or parts.query:
        raise ValueError("must be an http URL with a port")
    return f"http://{parts.netloc}"


def static_hosts(value: Any) -> dict[str, tuple[str, ...]]:
    if not isinstance(value, Mapping):
        raise TypeError("must be a dict of host name to list of addresses")
    parse_addresses = list_of(lambda item: str(ipaddress.ip_address(string(item))))
    return {string(name).lower(): parse_addresses(host_addresses) for name, host_addresses in value.items()}
