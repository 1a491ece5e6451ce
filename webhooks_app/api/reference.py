"""Add an introduction, error codes and curl examples to the OpenAPI document, and trim it for customers."""

import json
import re
import shlex
from collections.abc import Mapping
from html import escape
from typing import Any, Final

from ..pages.event_schemas import OPERATIONAL_TAG, PAYLOADS_TAG
from .errors import ERROR_CATALOG
from .parsers import MEDIA_TYPE as JSON
from .schema import STAFF_NOTE

_INTRODUCTION: Final = """

Send your API key as a bearer token, and request bodies as `application/json`. Lists accept `limit` and
`cursor`, and return `data` and `next_cursor`.

To run the curl examples, set `API_KEY` to your key, `API_URL` to the part of this page's URL before `/v1/`,
and `ID` to the object's ID.

If you generate a Java client with OpenAPI Generator, pass `-p containerDefaultToNull=true`. Otherwise, it
sends unset lists as empty ones, so an update erases the webhook's `events` and `headers`. With
`--library native`, it also needs
`--schema-mappings EventAcceptedOrEventsAccepted=org.openapitools.client.model.EventAccepted`.
For `typescript-fetch`, pass `--global-property apis,models,supportingFiles`.
"""
_ERRORS_INTRODUCTION: Final = """Errors are `application/problem+json` (RFC 9457). Handle them by their
`code`, and include the `request_id` when you contact the operator.

"""
# These need platform scope or a permission that a customer's key does not get by default, or are for the
# operator's own application.
_OPERATOR_TAGS: Final = frozenset({"Portal", "Subscriptions"})
_OPERATOR_OPERATIONS: Final = frozenset(
    {"cancelEvent", "createBroadcast", "createErasure", "createEvent", "createEvents"}
)
_SCHEMA_REFERENCE: Final = re.compile(r'"#/components/schemas/([^"/]+)')


def select_customer_operations(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the document without what only operators and their staff can use."""
    paths: dict[str, dict[str, Any]] = {}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            if operation["operationId"] in _OPERATOR_OPERATIONS or _OPERATOR_TAGS & set(operation["tags"]):
                continue
            description = operation["description"].partition(STAFF_NOTE)[0].rstrip()
            security: dict[str, Any] = {"security": [{"apiKey": []}]} if "security" in operation else {}
            paths.setdefault(path, {})[method] = {**operation, "description": description, **security}
    components = document["components"]
    return {
        **document,
        "tags": [tag for tag in document["tags"] if tag["name"] not in _OPERATOR_TAGS],
        "paths": paths,
        "components": {
            "schemas": _select_used_schemas(paths, components["schemas"]),
            "securitySchemes": {"apiKey": components["securitySchemes"]["apiKey"]},
        },
    }


def _select_used_schemas(paths: Mapping[str, Any], schemas: Mapping[str, Any]) -> dict[str, Any]:
    used: dict[str, Any] = {}
    while names := set(_SCHEMA_REFERENCE.findall(json.dumps([paths, used]))) - used.keys():
        used |= {name: schemas[name] for name in names}
    return dict(sorted(used.items()))


def add_reference_content(document: Mapping[str, Any], *, has_event_types: bool) -> dict[str, Any]:
    """Return a copy of the document with the content that the reference page shows."""
    paths = {
        path: {
            method: {
                **operation,
                "x-codeSamples": [
                    {"lang": "Shell", "label": "curl", "source": _build_curl_command(method, path, operation)}
                ],
            }
            for method, operation in operations.items()
        }
        for path, operations in sorted(document["paths"].items(), key=_rank_path)
    }
    payloads_tag = {"name": PAYLOADS_TAG, "description": "The request that an endpoint gets for each event."}
    return {
        **document,
        "info": {**document["info"], "description": document["info"]["description"] + _INTRODUCTION},
        "tags": [
            *document["tags"],
            {"name": "Errors", "description": _describe_errors(), "x-traitTag": True},
            *([payloads_tag] if has_event_types else []),
            {"name": OPERATIONAL_TAG, "description": "Tests, and events about the state of an endpoint."},
        ],
        "paths": paths,
    }


def _rank_path(item: tuple[str, Mapping[str, Any]]) -> tuple[bool, bool]:
    """Sort each section's own resource first, and its collection and objects before their actions."""
    path, operations = item
    resource, _, rest = path.removeprefix("/v1/").partition("/")
    tags = {tag.lower() for operation in operations.values() for tag in operation["tags"]}
    return resource not in tags, rest not in ("", "{id}")


def _build_curl_command(method: str, path: str, operation: Mapping[str, Any]) -> str:
    method_option = "" if method == "get" else f"-X {method.upper()} "
    path = path.replace("{id}", "$ID").replace("{name}", "order.paid")
    lines = [f'curl {method_option}"$API_URL{path}"']
    if operation.get("security"):
        lines.append('-H "Authorization: Bearer $API_KEY"')
    if body := operation.get("requestBody", {}).get("content", {}).get(JSON):
        example = json.dumps(body.get("example", {}), indent=2, ensure_ascii=False)
        lines += [f'-H "Content-Type: {JSON}"', f"-d {shlex.quote(example)}"]
    return " \\\n  ".join(lines)


def _describe_errors() -> str:
    # The `type` of an error response links to the element with the code as its ID.
    return _ERRORS_INTRODUCTION + "\n\n".join(
        f'<code id="{code}">{code}</code> ({error.status}{", retryable" if error.retryable else ""})<br>'
        f"**{escape(error.title.rstrip('.'))}.** {escape(error.fix)}"
        for code, error in ERROR_CATALOG.items()
    )
