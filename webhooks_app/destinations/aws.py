"""The base class for AWS services and compatible servers.

botocore builds and signs requests and parses responses. The HTTP transport sends the requests, so SSRF
protection and response limits apply. botocore does not open connections, retry or follow redirects.
"""

import logging
import os
import re
from base64 import b64encode
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextvars import ContextVar
from functools import lru_cache, partial
from json import dumps
from typing import Any, ClassVar, Final

from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.configprovider import BOTOCORE_DEFAUT_SESSION_VARIABLES
from botocore.credentials import Credentials, ReadOnlyCredentials
from botocore.exceptions import ClientError
from botocore.session import Session

from ..core.errors.services.aws import COMMON_ERRORS, classify_error
from ..core.errors.services.table import ErrorTable
from ..core.events.relay import OCTET_STREAM, is_json
from ..core.formats.cloudevents import STRUCTURED
from ..core.http.headers import TRANSPORT_HEADERS
from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget
from .aws_roles import get_role_credentials, is_assuming_role, loader
from .broker import Place, Record
from .http_broker import HTTPBroker, RequestError, send_request
from .lookups import CredentialError

# A region in a host name, such as `sqs.eu-west-1.amazonaws.com`.
_REGION: Final = re.compile(r"[a-z]{2,4}(?:-[a-z]+)+-[0-9]{1,3}")
_DEFAULT_REGION: Final = "us-east-1"
# botocore's User-Agent would reveal details of this machine to third parties.
_OMITTED_HEADERS: Final = TRANSPORT_HEADERS | {"user-agent"}
_MESSAGE_TEXT: Final = re.compile(r"[\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]+")


def serialize_record(record: Record, *, requires_json: bool = False) -> bytes:
    """Return an event as UTF-8 text, because these services cannot carry binary data or all attributes.

    If the record has no CloudEvents attributes, a JSON body is returned unchanged. So is any other text body,
    unless `requires_json` is true. In all other cases, the result is a JSON object that holds the attributes,
    and the body as `data` or `data_base64`. A CloudEvent with an empty body has neither field.
    """
    if record.attributes and not record.body:
        declared_type = {} if record.media_type == OCTET_STREAM else {"datacontenttype": record.media_type}
        return dumps({**record.attributes, **declared_type}, separators=(",", ":")).encode()
    is_json_data = bool(record.body) and is_json(record.media_type)
    if not record.attributes and (is_json_data or (not requires_json and _is_text(record.body))):
        return record.body
    attributes = {**record.attributes, "datacontenttype": record.media_type}
    fields = ",".join(f"{dumps(name)}:{dumps(value)}" for name, value in attributes.items())
    if is_json_data:
        return b'{%b,"data":%b}' % (fields.encode(), record.body)
    return b'{%b,"data_base64":"%b"}' % (fields.encode(), b64encode(record.body))


def _is_text(body: bytes) -> bool:
    """Return whether SQS accepts the bytes as a message."""
    return bool(_MESSAGE_TEXT.fullmatch(body.decode(errors="surrogateescape")))


def get_media_type(record: Record) -> str:
    """Return the media type of the output of `serialize_record()`."""
    if record.attributes:
        return STRUCTURED
    is_unchanged = record.body and (is_json(record.media_type) or _is_text(record.body))
    return record.media_type if is_unchanged else "application/json"


class AWS(HTTPBroker):
    """An AWS service that accepts a batch of events in one request."""

    # The service name in botocore.
    service: ClassVar[str]
    errors: ClassVar[ErrorTable] = COMMON_ERRORS
    # The pattern for the URL's path, and an example for the validation error.
    path: ClassVar[re.Pattern[str]]
    example: ClassVar[str]
    options: ClassVar[Collection[str]] = ("region",)
    supports_roles: ClassVar = True
    supports_binary_mode = False

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the resource path and the region. Raises InvalidValue."""
        if not self.path.fullmatch(path):
            raise InvalidValue(
                "url", translatable("must have a path such as {example}", example=f"/{self.example}")
            )
        if not re.fullmatch(r"[A-Za-z0-9-]{1,63}", options.get("region", _DEFAULT_REGION)):
            raise InvalidValue(
                "url", translatable("must name a region such as {example}", example="eu-west-1")
            )

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Send the records in one request. If a record makes AWS reject the request, retry in halves."""
        try:
            credentials = self._get_credentials(place, budget)
        except CredentialError as error:
            results.update(dict.fromkeys(range(len(records)), error.result))
            return
        client = _get_client(self.service, _get_region(place), self.endpoint(place))
        token = _current_request.set((place, budget, credentials))
        try:
            self.send_or_split(partial(self.put, client, place), dict(enumerate(records)), results)
        finally:
            _current_request.reset(token)

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Send one request and return the result for each record."""
        raise NotImplementedError

    def failure(self, error: Exception) -> Failure | None:
        """Classify an error that affects the whole request."""
        return self.classify_response(error) if isinstance(error, ClientError) else super().failure(error)

    def classify_response(self, error: ClientError) -> Failure:
        """Classify the service's response to a whole request."""
        details = error.response.get("Error", {})
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
        code = str(details.get("Code") or "")
        message = str(details.get("Message") or "")
        # SQS sends an older name too. botocore reports that one as the code.
        current_name = str(details.get("QueryErrorCode") or "")
        if self.errors.find(current_name, message) and not self.errors.find(code, message):
            return Failure(classify_error(self.errors, current_name, message, status=status)[0], code)
        return Failure(*classify_error(self.errors, code, message, status=status))

    def _get_credentials(self, place: Place, budget: Budget) -> Credentials:
        if place.login.role_arn:
            # URLs without TLS are allowed only in development, so such a URL points to an AWS emulator.
            is_emulated = not self.is_encrypted(place)
            return get_role_credentials(place, seconds=budget.seconds_left() / 2, is_emulated=is_emulated)
        if not (place.login.username and place.login.password):
            raise RequestError("unauthorized", "no login")
        return Credentials(place.login.username, place.login.password)


def _get_region(place: Place) -> str:
    """Return the region that requests are signed for."""
    regions = (label for label in place.target.host.split(".") if _REGION.fullmatch(label))
    return place.options.get("region") or next(regions, _DEFAULT_REGION)


# The destination, budget and credentials of this thread's current request.
_current_request: ContextVar[tuple[Place, Budget, Credentials]] = ContextVar("webhooks_aws_call")


def _send_request(request: Any, **_: object) -> AWSResponse:
    """Send a request that botocore has signed, and return the response. Raises RequestError."""
    place, budget, _credentials = _current_request.get()
    headers = [
        (name, _to_text(value))
        for name, value in request.headers.items()
        if name.lower() not in _OMITTED_HEADERS
    ]
    body = _to_bytes(request.body)
    result = send_request(place, budget, request.url, method=request.method, headers=headers, body=body)
    return AWSResponse(request.url, result.http_status, dict(result.headers), _Body(result.body))


def _to_text(value: str | bytes) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else value


def _to_bytes(body: Any) -> bytes:
    if hasattr(body, "read"):
        body = body.read()
    return body.encode() if isinstance(body, str) else bytes(body or b"")


class _Body:
    """A response body with the interface that botocore expects."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def stream(self, **_: object) -> Iterator[bytes]:
        """Yield the whole body."""
        yield self._data


class _EndpointCredentials(Credentials):
    """Credentials that resolve to the current endpoint's login, so that endpoints can share a client."""

    def __init__(self) -> None:
        super().__init__("", "")

    def load_credentials(self) -> Credentials:
        """Act as the credential provider, so that botocore never uses this server's IAM role."""
        return self

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        """Return the current endpoint's access key."""
        _, _, credentials = _current_request.get()
        return credentials.get_frozen_credentials()


class _AttemptLogFilter(logging.Filter):
    """Suppress botocore's logs during attempts, because they contain events, signatures and responses."""

    def filter(self, record: logging.LogRecord) -> bool:
        return _current_request.get(None) is None and not is_assuming_role.get()


_log_filter = _AttemptLogFilter()
for _name in ("botocore.auth", "botocore.endpoint", "botocore.parsers"):
    logging.getLogger(_name).addFilter(_log_filter)

# This server's AWS environment variables and configuration files must not affect endpoints. Each botocore
# setting is (configuration file key, environment variable, default, converter), and None disables a source.
_SESSION_VARIABLES: Final = {
    **{
        name: (None, None, default, convert)
        for name, (_, _, default, convert) in BOTOCORE_DEFAUT_SESSION_VARIABLES.items()
    },
    "config_file": (None, None, os.devnull, None),
    "credentials_file": (None, None, os.devnull, None),
}


@lru_cache(maxsize=256)
def _get_client(service: str, region: str, url: str) -> Any:
    """Return a cached, thread-safe client."""
    session = Session(session_vars=_SESSION_VARIABLES)
    session.register_component("data_loader", loader)
    session.register_component("credential_provider", _EndpointCredentials())
    client = session.create_client(
        service,
        region,
        endpoint_url=url,
        config=Config(
            retries={"total_max_attempts": 1, "mode": "standard"},
            parameter_validation=False,
            # Many S3-compatible servers reject the checksums that newer botocore versions add.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            # botocore caches the session of an S3 directory bucket in the client, which tenants share.
            s3={"addressing_style": "path", "disable_s3_express_session_auth": True},
        ),
    )
    client.meta.events.register("before-send", _send_request)
    client.meta.events.register_last("before-parameter-build.s3", _disable_redirect)
    return client


def _disable_redirect(context: dict[str, Any], **_: object) -> None:
    """Mark the request as already redirected, so that botocore follows no redirect to another region."""
    context.setdefault("s3_redirect", {})["redirected"] = True
