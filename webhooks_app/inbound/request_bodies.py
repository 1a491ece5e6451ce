"""Make a request body readable that was sent without a Content-Length, as a chunked body is.

Under WSGI, Django presents such a body as empty. Django REST framework does so under ASGI too.
"""

from collections.abc import Callable
from io import BytesIO
from typing import BinaryIO, Final

from django.http import HttpRequest
from django.http.request import UnreadablePostError
from django.views.decorators.debug import sensitive_variables

_READ_BYTES: Final = 65_536


@sensitive_variables()
def buffer_chunked_body(request: HttpRequest, max_bytes: int | None) -> None:
    """Give a body its Content-Length, if it has none and the server has decoded it and marks its end.

    Reading stops one byte past `max_bytes`, so the caller must reject a length above that limit.

    Raises:
        UnreadablePostError: The body is incomplete or its chunks are malformed.
    """
    request = getattr(request, "_request", request)  # Django REST framework wraps the request.
    read = _find_reader(request)
    if read is None:
        return
    body = BytesIO()
    try:
        while size := _READ_BYTES if max_bytes is None else min(_READ_BYTES, max_bytes + 1 - body.tell()):
            if not body.write(read(size)):
                break
    except Exception as error:  # Each server has its own exceptions for malformed chunks.
        raise UnreadablePostError(type(error).__name__) from None
    request.META["CONTENT_LENGTH"] = str(body.tell())
    request.META.pop("HTTP_TRANSFER_ENCODING", None)
    body.seek(0)
    # Middleware may have cached an empty body, so the request is reset to its unread state.
    vars(request).pop("_body", None)
    vars(request).update(_stream=body, _read_started=False)


def _find_reader(request: HttpRequest) -> Callable[[int], bytes] | None:
    """Return a function that reads the decoded body, or None if it has a length or cannot be read."""
    encoding = request.META.get("HTTP_TRANSFER_ENCODING", "").strip().lower()
    has_length = bool(request.META.get("CONTENT_LENGTH"))
    # HTTP/2 streams a body without either header.
    if encoding != "chunked" and (encoding or has_length):
        return None
    if not hasattr(request, "scope"):
        if has_length or not request.META.get("wsgi.input_terminated"):
            return None
        if not _has_replaced_body(request):
            stream: BinaryIO = request.META["wsgi.input"]
            return stream.read
    # An ASGI server or the project's middleware has supplied the body, and middleware may have read it.
    if "_body" in vars(request):
        return BytesIO(request.body).read
    return None if getattr(request, "_read_started", False) else request.read


def _has_replaced_body(request: HttpRequest) -> bool:
    """Return whether middleware has replaced the empty body of a WSGI request, using the server's stream."""
    if "_body" in vars(request):
        return bool(request.body)
    return getattr(vars(request).get("_stream"), "limit", None) != 0
