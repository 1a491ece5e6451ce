"""What the services of AWS have in common, and all that speak like them.

botocore builds, signs and reads the requests, and our transport sends them: so addresses are checked, and
answers bounded, as for every webhook. botocore itself opens no connection, repeats nothing and follows
nobody.
"""

import logging
import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import replace
from functools import lru_cache
from json import dumps
from typing import Any, ClassVar, Final

from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.configprovider import BOTOCORE_DEFAUT_SESSION_VARIABLES
from botocore.credentials import Credentials, ReadOnlyCredentials
from botocore.exceptions import ClientError
from botocore.loaders import Loader
from botocore.session import Session

from ..core.faults import Fault
from ..core.formats.cloudevents import STRUCTURED
from ..core.headers import OF_TRANSPORT
from ..core.states import AttemptResult
from ..core.texts import say
from ..net.replies import Failure
from ..net.request import Request
from ..net.sockets import Budget
from . import https
from .broker import Broker, Place, Record, refused

# Of an answer; the longest names the places of 200 records.
MOST_READ: Final = 120_000
# As it stands in the names of hosts, such as `sqs.eu-west-1.amazonaws.com`.
_REGION: Final = re.compile(r"[a-z]{2,4}(?:-[a-z]+)+-[0-9]{1,3}")
_DEFAULT_REGION: Final = "us-east-1"
# botocore's own tells strangers about this machine.
_LEFT_OUT: Final = OF_TRANSPORT | {"user-agent"}


class Unanswered(Exception):
    """No answer came from the service."""

    def __init__(self, result: AttemptResult) -> None:
        super().__init__(result.error)
        self.failure = Failure(result.error, result.detail)


# What the codes of the services mean, by the words in them; the first that fits counts.
_MEANINGS: Final = tuple(
    (re.compile(words), error)
    for words, error in (
        ("Skewed|Expired", "unavailable"),  # a clock is wrong
        ("Thrott|SlowDown|Exceeded|TooMany", "throttled"),
        ("TooLong|TooLarge", "payload_too_large"),
        ("NonExistent|DoesNotExist|NotFound|NoSuch|Redirect|AuthorizationHeader", "target_missing"),
        ("Denied|Authoriz|Authenticat|Signature|AccessKey|Token|Unrecognized|Subscription", "unauthorized"),
        ("InvalidMessageContents|MalformedDetail", "refused"),
    )
)
_OF_STATUSES: Final = {
    401: "unauthorized",
    403: "unauthorized",
    404: "target_missing",
    413: "payload_too_large",
    429: "throttled",
}
# Several services have no code for it.
_SAYS_TOO_LARGE: Final = re.compile("too long|too large|shorter than|less than or equal|over the limit", re.I)
_PERMANENT: Final = ("payload_too_large", "refused")
# Codes for invalid input, as opposed to a failure of the service.
INVALID_INPUT: Final = re.compile("Validation|InvalidParameter|ParameterValueInvalid|InvalidArgument")


def meaning_of(code: str, text: str = "", *, status: int = 0, otherwise: str = "unavailable") -> Failure:
    """Classify the error of a request or of one entry. Unknown errors and server errors are temporary."""
    known = [error for words, error in _MEANINGS if words.search(code)]
    # The text alone proves nothing: a timeout is also described as "too long".
    if not known and INVALID_INPUT.search(code) and _SAYS_TOO_LARGE.search(text):
        known = ["payload_too_large"]
    error = known[0] if known else _OF_STATUSES.get(status, otherwise)
    return Failure("unavailable" if status >= 500 and error in _PERMANENT else error, code)


def whole(record: Record) -> bytes:
    """Return an event as one JSON object: these services have no room for attributes beside the data."""
    if not record.attributes:
        return record.body
    attributes = {**record.attributes, "datacontenttype": record.media_type}
    members = ",".join(f"{dumps(name)}:{dumps(value)}" for name, value in attributes.items())
    return b'{%b,"data":%b}' % (members.encode(), record.body)


def media_type_of(record: Record) -> str:
    """Return what `whole` returns."""
    return STRUCTURED if record.attributes else record.media_type


class AWS(Broker):
    """A service that takes the events of one call in one request."""

    # botocore's name for it.
    service: ClassVar[str]
    # What the URL's path has to be, and what people are told who write another.
    path: ClassVar[re.Pattern[str]]
    example: ClassVar[str]
    options: ClassVar[Collection[str]] = ("region",)

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Refuse a URL whose path names no place of this service."""
        if not self.path.fullmatch(path):
            raise Fault("url", say("must have a path such as {example}", example=f"/{self.example}"))
        if not re.fullmatch(r"[A-Za-z0-9-]{1,63}", options.get("region", _DEFAULT_REGION)):
            raise Fault("url", say("must name a region such as {example}", example="eu-west-1"))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Send the records in one request; if one spoils it for all, in smaller ones."""
        if not (place.login.username and place.login.password):
            raise Unanswered(refused("unauthorized", "no login"))
        client = _client(self.service, _region(place), self.endpoint(place))
        token = _under_way.set((place, budget))
        try:
            self._send(client, place, dict(enumerate(records)), results)
        finally:
            _under_way.reset(token)

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Make one request, and return what became of each record."""
        raise NotImplementedError

    def endpoint(self, place: Place) -> str:
        """Return the URL of the service."""
        scheme = "https" if self.is_encrypted(place) else "http"
        return replace(place.target, scheme=scheme, path="").url

    def failure(self, error: Exception) -> Failure | None:
        """Return what an error of a whole request means."""
        if isinstance(error, Unanswered):
            return error.failure
        return _meaning(error) if isinstance(error, ClientError) else None

    def _send(
        self, client: Any, place: Place, records: Mapping[int, Record], results: dict[int, AttemptResult]
    ) -> None:
        try:
            found = self.put(client, place, list(records.values()))
        except ClientError as error:
            if _meaning(error).error not in _PERMANENT:
                raise
            if len(records) == 1:
                results.update(dict.fromkeys(records, refused(*_meaning(error))))
                return
            for half in _halves(records):
                self._send(client, place, half, results)
        else:
            results.update(dict(zip(records, found, strict=True)))  # all of them, or none


def _meaning(error: ClientError) -> Failure:
    said, status = error.response["Error"], error.response["ResponseMetadata"]["HTTPStatusCode"]
    return meaning_of(str(said.get("Code", "")), str(said.get("Message", "")), status=status)


def _halves(records: Mapping[int, Record]) -> Iterator[dict[int, Record]]:
    rows = list(records.items())
    yield dict(rows[: len(rows) // 2])
    yield dict(rows[len(rows) // 2 :])


def _region(place: Place) -> str:
    """Return the region that requests are signed for."""
    named = (label for label in place.target.host.split(".") if _REGION.fullmatch(label))
    return place.options.get("region") or next(named, _DEFAULT_REGION)


# For whom this thread makes a request, and what is left for it.
_under_way: ContextVar[tuple[Place, Budget]] = ContextVar("webhooks_aws_call")


def _post(request: Any, **_: object) -> AWSResponse:
    """Send a signed request of botocore's, and return the answer. Raises Unanswered."""
    place, budget = _under_way.get()
    headers = ((name, _text(value)) for name, value in request.headers.items())
    result = https.transport().post(
        Request(
            url=request.url,
            method=request.method,
            headers=tuple(row for row in headers if row[0].lower() not in _LEFT_OUT),
            body=_bytes(request.body),
            connect_timeout=place.connect_timeout,
            total_timeout=budget.left(),
            reply_bytes=MOST_READ,
            owner=place.owner,
            certificates=place.certificates,
        )
    )
    budget.peer = result.target_ip
    if result.http_status is None:
        raise Unanswered(result)
    return AWSResponse(request.url, result.http_status, dict(result.headers), _Body(result.body))


def _text(value: str | bytes) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else value


def _bytes(body: Any) -> bytes:
    if hasattr(body, "read"):
        body = body.read()
    return body.encode() if isinstance(body, str) else bytes(body or b"")


class _Body:
    """The body of an answer, as botocore reads it."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def stream(self, **_: object) -> Iterator[bytes]:
        """Yield all of it."""
        yield self._data


class _Login(Credentials):
    """The login of the webhook that a request is made for. So one client serves all, and none has ours."""

    def __init__(self) -> None:
        super().__init__("", "")

    def load_credentials(self) -> Credentials:
        """Return itself: botocore asks here instead of looking for the role of this server."""
        return self

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        """Return what to sign with."""
        place, _ = _under_way.get()
        return Credentials(place.login.username, place.login.password).get_frozen_credentials()


class _Silent(logging.Filter):
    """botocore logs events, signatures and answers; an attempt's record has the facts."""

    def filter(self, record: logging.LogRecord) -> bool:
        return _under_way.get(None) is None


_silent = _Silent()
for _name in ("botocore.auth", "botocore.endpoint", "botocore.parsers"):
    logging.getLogger(_name).addFilter(_silent)

# Descriptions of the services; they are large, and the same for all clients.
_loader: Final = Loader()
# botocore's settings without what this server's environment and files say: they are not the webhook's.
_SETTINGS: Final = {
    **{
        name: (None, None, default, convert)
        for name, (_, _, default, convert) in BOTOCORE_DEFAUT_SESSION_VARIABLES.items()
    },
    "config_file": (None, None, os.devnull, None),
    "credentials_file": (None, None, os.devnull, None),
}


@lru_cache(maxsize=256)
def _client(service: str, region: str, url: str) -> Any:
    """Return a client, which all threads may use."""
    session = Session(session_vars=_SETTINGS)
    session.register_component("data_loader", _loader)
    session.register_component("credential_provider", _Login())
    client = session.create_client(
        service,
        region,
        endpoint_url=url,
        config=Config(
            retries={"total_max_attempts": 1, "mode": "standard"},
            parameter_validation=False,
            # Many stores besides Amazon's refuse what newer versions add.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3={"addressing_style": "path"},
        ),
    )
    client.meta.events.register("before-send", _post)
    client.meta.events.register_last("before-parameter-build.s3", _stay)
    return client


def _stay(context: dict[str, Any], **_: object) -> None:
    """Tell botocore that it has followed a redirect to another region already: it follows one alone."""
    context.setdefault("s3_redirect", {})["redirected"] = True
