"""Scripted responses in the format of each AWS service."""

import json
from collections.abc import Callable
from typing import Any

from webhooks_app.core.states import AttemptResult
from webhooks_app.net.request import Request

SQS = "sqs://sqs.eu-west-1.amazonaws.com/123456789012/orders"
SNS = "sns://sns.eu-west-1.amazonaws.com/arn:aws:sns:eu-west-1:123456789012:orders"
EVENTS = "events://events.eu-west-1.amazonaws.com/default"
KINESIS = "kinesis://kinesis.eu-west-1.amazonaws.com/orders"
S3 = "s3://s3.eu-west-1.amazonaws.com/bucket/prefix"
Responder = Callable[[Request], AttemptResult]


class Service:
    """A fake transport that records requests."""

    def __init__(self, response: Responder) -> None:
        self.answer = response
        self.asked: list[Request] = []

    def post(self, request: Request) -> AttemptResult:
        self.asked.append(request)
        return self.answer(request)


def json_response(status: int, body: str | dict[str, Any], **headers: str) -> Responder:
    """Return a service with a fixed response."""
    text = body if isinstance(body, str) else json.dumps(body)
    result = AttemptResult(http_status=status, body=text.encode(), headers=tuple(headers.items()))
    return lambda _: result


def as_json(code: str, text: str = "") -> dict[str, str]:
    return {"__type": f"com.amazonaws#{code}", "message": text}


def as_xml(code: str, text: str = "") -> str:
    return f"<Error><Code>{code}</Code><Message>{text}</Message></Error>"
