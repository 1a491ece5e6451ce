"""What is kept of an answer for those who repeat the request, and how it becomes an answer again.

A webhook or an attempt is read again: what forgets its URL, headers or reply there, forgets them here.
"""

import json
from collections.abc import Mapping
from copy import copy
from typing import Any, Final

from django.http import HttpRequest, QueryDict
from django.urls import get_script_prefix, resolve
from rest_framework.response import Response

from ..models import IdempotencyRecord
from ..routing import reverse_url
from .exceptions import MEDIA_TYPE
from .renderers import ApiRenderer
from .schema import REPLAYED, Operation
from .serializers.deliveries import Attempt
from .serializers.webhooks import Webhook

SECRET_REPLAYED: Final = "secret_replayed"  # noqa: S105 - the name of a member
_KEPT_HEADERS: Final = ("Location", "ETag")
# What is read again, by the prefix of its id: its path, and what it says there. Others pay for their size.
_READ_AGAIN: Final[Mapping[str, tuple[str, Any]]] = {
    "whk": ("webhook-detail", Webhook),
    "att": ("attempt-detail", Attempt),
}


def stored(response: Response, operation: Operation) -> dict[str, Any]:
    """Return the columns of the record that keep an answer; a secret that is shown once is not in them.

    Of what is read again its place is kept, and beside it what no other answer says.
    """
    headers = {name: response[name] for name in _KEPT_HEADERS if name in response}
    kept = _without_secrets(response.data, operation)
    if response.status_code >= 400:
        # Something was done before it failed, so sending the same again will not do it.
        kept = {**kept, "retryable": False}
    prefix = str(kept.get("id", "")).partition("_")[0] if isinstance(kept, Mapping) else ""
    if prefix in _READ_AGAIN:
        route, shape = _READ_AGAIN[prefix]
        request = response.renderer_context["request"]
        headers["Content-Location"] = reverse_url(f"webhooks_app:{route}", [kept["id"]], request=request)
        # It is a digest of all that the webhook says, by which one could guess what is gone.
        headers.pop("ETag", None)
        shown = shape().fields
        kept = {name: value for name, value in kept.items() if name not in shown}
    body = b"" if kept is None else ApiRenderer().render(kept)
    return {"status": response.status_code, "headers": headers, "body": body}


def repeated(record: IdempotencyRecord, request: HttpRequest, operation: Operation) -> Response:
    """Return the stored answer, marked as one."""
    kept = json.loads(bytes(record.body)) if record.body else None
    if "Content-Location" in record.headers:
        response = _read_again(record, kept or {}, request, operation)
    else:
        kind = MEDIA_TYPE if (record.status or 0) >= 400 else None
        response = Response(kept, status=record.status, content_type=kind)
    if response.status_code >= 400:
        response.data["request_id"] = getattr(request, "request_id", "")
    for name, value in {**record.headers, REPLAYED: "true"}.items():
        response.setdefault(name, value)
    return response


def _without_secrets(data: Any, operation: Operation) -> Any:
    if not isinstance(data, Mapping) or not operation.shown_once & data.keys():
        return data
    shown = {name: value for name, value in data.items() if name not in operation.shown_once}
    return {**shown, SECRET_REPLAYED: False}


def _read_again(
    record: IdempotencyRecord, own: Mapping[str, Any], request: HttpRequest, operation: Operation
) -> Response:
    """Ask the view of the kept place, as the same caller."""
    again = copy(request)
    again.method, again.GET = "GET", QueryDict()
    again.META = {**request.META, "REQUEST_METHOD": "GET", "QUERY_STRING": "", "CONTENT_LENGTH": "0"}
    again.META.pop("HTTP_IF_NONE_MATCH", None)
    again.path = record.headers["Content-Location"]
    again.path_info = "/" + again.path.removeprefix(get_script_prefix())
    match = resolve(again.path_info)
    response: Response = match.func(again, *match.args, **match.kwargs)
    if response.status_code != 200:
        return response
    secret = {SECRET_REPLAYED: False} if operation.shown_once else {}
    etag = {"ETag": response["ETag"]} if operation.etag else None
    return Response({**response.data, **secret, **own}, status=record.status, headers=etag)
