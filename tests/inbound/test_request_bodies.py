"""A chunked body is readable under WSGI, whatever the project's middleware has done with it."""

from io import BytesIO

import pytest
from django.core.handlers.wsgi import LimitedStream

from webhooks_app.inbound.request_bodies import buffer_chunked_body

BODY = b'{"id": 1}'


def read_empty_body(request):
    assert request.body == b""


def replace_body(request):
    request._body = request.META["wsgi.input"].read()


def replace_stream(request):
    request._stream = BytesIO(request.META["wsgi.input"].read())


def replace_limited_stream(request):
    request._stream = LimitedStream(BytesIO(request.META["wsgi.input"].read()), len(BODY))


def replace_stream_and_read(request):
    replace_stream(request)
    assert request.body == BODY


@pytest.mark.parametrize(
    "middleware",
    [read_empty_body, replace_body, replace_stream, replace_limited_stream, replace_stream_and_read],
)
def test_chunked_body_is_kept_after_middleware(rf, middleware):
    environ = {"wsgi.input": BytesIO(BODY), "wsgi.input_terminated": True}
    request = rf.generic("POST", "/", HTTP_TRANSFER_ENCODING="chunked", **environ)
    middleware(request)
    buffer_chunked_body(request, 100)
    assert (request.body, request.META["CONTENT_LENGTH"]) == (BODY, str(len(BODY)))
