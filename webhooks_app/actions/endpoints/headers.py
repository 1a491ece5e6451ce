"""Validate, encrypt and redact an endpoint's custom headers."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ... import conf
from ...core.http.headers import CustomHeader, check_custom_headers, is_secret
from ...core.secrets.references import contains_reference
from ...destinations.encryption import encrypt_header
from ...models import Endpoint
from .fields import ErrorCollector
from .references import clean_secret

StoredHeader = Mapping[str, Any]

# Used during validation in place of a secret header's value that the request leaves unchanged.
_PLACEHOLDER_VALUE = "kept"


def clean_headers(endpoint: Endpoint, data: object) -> list[dict[str, Any]]:
    """Validate custom headers and return the list to store.

    If a secret header has no value in `data`, it keeps the value of the stored header with the same name. To
    remove the `secret` flag, the caller must supply a new value, so a stored secret can never become
    readable.

    Raise InvalidValue with a path such as `headers/0/value`. Messages never contain a header value.
    """
    stored = endpoint.headers
    stored_secrets = _index_secret_headers(stored)
    checked = check_custom_headers(_add_placeholders(data, stored_secrets), get_header_names(stored))
    items: Sequence[StoredHeader] = data  # type: ignore[assignment]
    return [
        _build_header_entry(
            endpoint.public_id, item, _mark_secret_if_reference(index, item, header), stored_secrets
        )
        for index, (item, header) in enumerate(zip(items, checked, strict=True))
    ]


def _mark_secret_if_reference(index: int, item: StoredHeader, header: CustomHeader) -> CustomHeader:
    """Return the header, marked as secret if its value contains a secret reference.

    The value is treated as literal text instead if the caller passed `"secret": false`, or if the header is
    not secret and SECRET_RESOLVER is not set.
    """
    if not contains_reference(header.value):
        return header
    if not header.secret and ("secret" in item or conf.current().SECRET_RESOLVER is None):
        return header
    value = clean_secret(f"headers/{index}/value", header.value, allow_prefix=True)
    return CustomHeader(header.name, value, secret=True)


def check_headers_resubmitted(
    changes: Mapping[str, Any], stored: Iterable[StoredHeader], errors: ErrorCollector
) -> None:
    """Add an error for each secret header that would keep its value when the URL's origin changes.

    Otherwise a user who can edit an endpoint could read its secrets by sending them to their own server.
    """
    stored_secrets = _index_secret_headers(stored)
    if "headers" not in changes:
        for entry in stored_secrets.values():
            errors.add(
                "headers",
                f"the stored value of {entry['name']} is not sent to another host; "
                "include `headers` in this request, and either give this header a new value or leave it out",
            )
    elif isinstance(changes["headers"], list | tuple):
        for index, item in enumerate(changes["headers"]):
            if _keeps_stored_value(item, stored_secrets):
                message = f"is required: the stored value of {item['name']} is not sent to another host"
                errors.add(f"headers/{index}/value", message)


def get_header_names(stored: Iterable[StoredHeader]) -> list[str]:
    """Return the names of stored headers, which are safe to include in the audit log."""
    return [entry["name"] for entry in stored]


def redact_headers(stored: Iterable[StoredHeader]) -> list[dict[str, Any]]:
    """Return stored headers for display. Secret values are omitted, whether or not they are encrypted."""
    return [
        {"name": entry["name"], "secret": True}
        if is_secret_header(entry)
        else {"name": entry["name"], "value": entry.get("value"), "secret": False}
        for entry in stored
    ]


def is_secret_header(entry: StoredHeader) -> bool:
    """Return whether a stored header's value must be hidden."""
    return is_secret(entry["name"], entry.get("secret"))


def build_secret_header(endpoint_public_id: str, name: str, value: str) -> dict[str, Any]:
    """Return the entry to store for a secret header. Its key `sealed` holds the encrypted value."""
    return {"name": name, "secret": True, "sealed": encrypt_header(endpoint_public_id, name, value)}


def _index_secret_headers(stored: Iterable[StoredHeader]) -> dict[str, StoredHeader]:
    return {entry["name"].lower(): entry for entry in stored if is_secret_header(entry)}


def _add_placeholders(data: object, stored_secrets: Mapping[str, StoredHeader]) -> object:
    """Add a placeholder to headers that keep their stored value, so that they pass validation."""
    if not isinstance(data, list | tuple):
        return data
    return [
        {**item, "value": _PLACEHOLDER_VALUE} if _keeps_stored_value(item, stored_secrets) else item
        for item in data
    ]


def _keeps_stored_value(item: object, stored_secrets: Mapping[str, StoredHeader]) -> bool:
    return (
        isinstance(item, Mapping)
        and item.get("secret") is True
        and "value" not in item
        and str(item.get("name")).lower() in stored_secrets
    )


def _build_header_entry(
    endpoint_public_id: str,
    item: StoredHeader,
    header: CustomHeader,
    stored_secrets: Mapping[str, StoredHeader],
) -> dict[str, Any]:
    if not header.secret:
        # A name such as `Authorization` makes a header secret by default, so store the caller's override.
        flag = {"secret": False} if is_secret(header.name) else {}
        return {"name": header.name, "value": header.value, **flag}
    previous = {} if "value" in item else stored_secrets[header.name.lower()]
    if "sealed" in previous:
        return {"name": header.name, "secret": True, "sealed": previous["sealed"]}
    # A stored secret value that is still plain text is encrypted now.
    return build_secret_header(endpoint_public_id, header.name, previous.get("value", header.value))
