"""Store the responses to idempotent requests, and return them again when a request is repeated.

In this module, "replay" means returning a stored response. It is unrelated to replaying events.

Endpoints and attempts are stored by reference: the record has the resource's API URL, and the resource is
fetched again for each replay. The record therefore keeps no copy of data that may be erased later, such as an
endpoint's URL and headers or a receiver's response.
"""

import json
from collections.abc import Mapping
from copy import copy
from typing import Any, Final

from django.http import HttpRequest, QueryDict
from django.urls import resolve
from rest_framework.response import Response

from ..conf.routing import reverse_url
from ..models import IdempotencyRecord
from .exceptions import MEDIA_TYPE
from .renderers import ApiRenderer
from .schema import REPLAYED_HEADER, Operation
from .serializers.deliveries import Attempt
from .serializers.webhook_responses import Webhook

SECRET_REPLAYED: Final = "secret_replayed"  # noqa: S105 - a field name
_STORED_HEADERS: Final = ("Location", "ETag")
# The route and serializer of each resource that is stored by reference, keyed by ID prefix. Other responses
# are stored in full and charged to the storage quota.
_STORED_BY_REFERENCE: Final[Mapping[str, tuple[str, Any]]] = {
    "whk": ("webhook-detail", Webhook),
    "att": ("attempt-detail", Attempt),
}


def serialize_response(response: Response, operation: Operation) -> dict[str, Any]:
    """Return the IdempotencyRecord columns for a response, without secrets that are shown only once.

    For a resource that is stored by reference, the columns contain only its API URL and the response fields
    that a GET of that URL would not return.
    """
    headers = {name: response[name] for name in _STORED_HEADERS if name in response}
    data = _remove_secrets(response.data, operation)
    if response.status_code >= 400:
        # An error is stored only if the request committed a change before it failed. A retry with the same
        # key would return this error again, so the error is not retryable.
        data = {**data, "retryable": False}
    id_prefix = str(data.get("id", "")).partition("_")[0] if isinstance(data, Mapping) else ""
    if id_prefix in _STORED_BY_REFERENCE:
        route, serializer_class = _STORED_BY_REFERENCE[id_prefix]
        request = response.renderer_context["request"]
        headers["Content-Location"] = reverse_url(f"webhooks_app:{route}", [data["id"]], request=request)
        # Do not store the ETag. It is a hash of the endpoint's fields, so it could be used to confirm a guess
        # of an erased value.
        headers.pop("ETag", None)
        fields = serializer_class().fields
        data = {name: value for name, value in data.items() if name not in fields}
    body = b"" if data is None else ApiRenderer().render(data)
    return {"status": response.status_code, "headers": headers, "body": body}


def replay_response(record: IdempotencyRecord, request: HttpRequest, operation: Operation) -> Response:
    """Return the stored response with the Idempotency-Replayed header."""
    data = json.loads(bytes(record.body)) if record.body else None
    if "Content-Location" in record.headers:
        response = _refetch_resource(record, data or {}, request, operation)
    else:
        content_type = MEDIA_TYPE if (record.status or 0) >= 400 else None
        response = Response(data, status=record.status, content_type=content_type)
    if response.status_code >= 400:
        response.data["request_id"] = getattr(request, "request_id", "")
    for name, value in {**record.headers, REPLAYED_HEADER: "true"}.items():
        response.setdefault(name, value)
    return response


def _remove_secrets(data: Any, operation: Operation) -> Any:
    if not isinstance(data, Mapping) or not operation.shown_once & data.keys():
        return data
    fields = {name: value for name, value in data.items() if name not in operation.shown_once}
    return {**fields, SECRET_REPLAYED: False}


def _refetch_resource(
    record: IdempotencyRecord, stored_fields: Mapping[str, Any], request: HttpRequest, operation: Operation
) -> Response:
    """Fetch the referenced resource by calling its view with the same credentials."""
    subrequest = copy(request)
    subrequest.method, subrequest.GET = "GET", QueryDict()
    subrequest.META = {**request.META, "REQUEST_METHOD": "GET", "QUERY_STRING": "", "CONTENT_LENGTH": "0"}
    subrequest.META.pop("HTTP_IF_NONE_MATCH", None)
    # The subrequest keeps the request's path, from which the project reads the arguments of its prefix.
    resource = record.headers["Content-Location"].rpartition("/v1/")[2]
    match = resolve(f"/v1/{resource}", urlconf="webhooks_app.urls")
    response: Response = match.func(subrequest, *match.args, **match.kwargs)
    if response.status_code != 200:
        return response
    secret_marker = {SECRET_REPLAYED: False} if operation.shown_once else {}
    etag_header = {"ETag": response["ETag"]} if operation.has_etag else None
    return Response(
        {**response.data, **secret_marker, **stored_fields}, status=record.status, headers=etag_header
    )
