"""The errors of the AWS services, from a mock transport."""

import pytest

from tests.destinations.aws_responses import (
    EVENTS,
    KINESIS,
    S3,
    SNS,
    SQS,
    Service,
    as_json,
    as_xml,
    json_response,
)
from tests.support.brokers.aws import KEYS
from tests.support.brokers.conformance import Conformance, errors, event, send
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.destinations import https
from webhooks_app.destinations.aws_roles import loader
from webhooks_app.destinations.kinds import get_broker

from .support import check, parse_cases, send_one

SIGNATURE = "SignatureDoesNotMatch InvalidSignatureException"
COMMON = f"""
    operator unavailable clock_skew | {SIGNATURE} | Signature expired: 20260101T000000Z is now earlier than
    operator unavailable clock_skew | {SIGNATURE} | Signature not yet current: 20260101T000000Z is still later
    owner unauthorized   | {SIGNATURE} | The request signature we calculated does not match
    owner unauthorized   | AccessDenied AccessDeniedException IncompleteSignature InvalidClientTokenId
    owner unauthorized   | InvalidSecurity MissingAuthenticationToken NotAuthorized OptInRequired
    owner unauthorized   | UnrecognizedClientException
    owner throttled      | Throttling ThrottlingException
    operator unavailable | ExpiredToken ExpiredTokenException RequestExpired RequestTimeTooSkewed
    operator unavailable | InvalidParameterCombination InvalidQueryParameter MalformedQueryString
    operator unavailable | MissingAction MissingParameter
    nobody unavailable   | InternalError InternalFailure RequestTimeout ServiceUnavailable | It took too long
    owner unavailable    | InvalidAction SomethingNew NewThingTooLarge"""
INVALID = (
    "InvalidArgument InvalidArgumentException InvalidParameter InvalidParameterValue ParameterValueInvalid "
    "ValidationError ValidationException"
)
MESSAGES = f"""{COMMON}
    producer payload_too_large | {INVALID} | Message must be shorter than 262144 bytes
    owner unavailable          | {INVALID} | The name is invalid"""
BATCHES = f"""{MESSAGES}
    producer payload_too_large | BatchRequestTooLong
    operator unavailable | BatchEntryIdsNotDistinct EmptyBatchRequest InvalidBatchEntryId
    operator unavailable | TooManyEntriesInBatchRequest"""
CASES = {
    SQS: f"""{BATCHES}
        producer refused     | InvalidMessageContents
        owner target_missing | InvalidAddress KmsNotFound QueueDoesNotExist
        owner unauthorized   | KmsAccessDenied KmsOptInRequired
        owner throttled      | KmsThrottled RequestThrottled
        owner unavailable    | KmsDisabled KmsInvalidKeyUsage KmsInvalidState UnsupportedOperation""",
    SNS: f"""{BATCHES}
        owner target_missing | KMSNotFound NotFound
        owner unauthorized   | AuthorizationError KMSAccessDenied KMSOptInRequired
        owner throttled      | KMSThrottling
        owner unavailable    | EndpointDisabled KMSDisabled KMSInvalidState PlatformApplicationDisabled""",
    EVENTS: f"""{MESSAGES}
        producer refused     | MalformedDetail
        owner target_missing | ResourceNotFoundException
        owner unauthorized   | NotAuthorizedForDetailTypeException NotAuthorizedForSourceException
        owner unavailable    | InvalidAccountIdException RedactionFailure
        nobody unavailable   | InternalException""",
    KINESIS: f"""{MESSAGES}
        owner target_missing | KMSNotFoundException ResourceNotFoundException
        owner unauthorized   | KMSAccessDeniedException KMSOptInRequired
        owner throttled      | KMSThrottlingException ProvisionedThroughputExceededException
        owner unavailable    | KMSDisabledException KMSInvalidStateException
        nobody unavailable   | InternalFailureException""",
    S3: f"""{COMMON}
        producer payload_too_large | EntityTooLarge MaxMessageLengthExceeded
        owner unauthorized   | AccountProblem AllAccessDisabled InvalidAccessKeyId InvalidPayer InvalidToken
        owner unauthorized   | NotEntitled NotSignedUp ObjectLockedByBucketPolicy Unauthorized
        owner target_missing | AuthorizationHeaderMalformed InvalidBucketName InvalidObjectName NoSuchBucket
        owner target_missing | KeyTooLongError PermanentRedirect Redirect TemporaryRedirect
        owner target_missing | XMinioInvalidObjectName
        owner throttled      | SlowDown TooManyRequests XMinioAdminBucketQuotaExceeded
        owner unavailable    | InvalidArgument InvalidBucketState InvalidRequest | The value is too long
        owner unavailable    | MethodNotAllowed NotImplemented XMinioStorageFull
        operator unavailable | ExpiredRequest InvalidDigest MetadataTooLarge MissingContentLength
        nobody unavailable   | BadDigest ClientDisconnect IncompleteBody OperationAborted
        nobody unavailable   | XMinioServerNotInitialized""",
}


@pytest.fixture
def respond(monkeypatch):
    """Return a function that sends an event to a URL whose service gives a fixed response."""

    def send_to(url, status, body, headers=None):
        service = Service(json_response(status, body, **(headers or {})))
        monkeypatch.setattr(https, "transport", lambda: service)
        return send_one(url, login=KEYS)

    return send_to


def encode_error(url, code, message):
    if url == SNS:
        return f"<ErrorResponse>{as_xml(code, message)}</ErrorResponse>"
    return as_xml(code, message) if url == S3 else as_json(code, message)


@pytest.mark.parametrize("url", CASES)
def test_every_row(respond, url):
    cases = parse_cases(CASES[url])
    for case in cases:
        check(case, respond(url, 400, encode_error(url, case.code, case.message)), url)
    table = get_broker(url).errors
    assert set(table) <= {table.find(case.code, case.message) for case in cases}


@pytest.mark.parametrize(
    ("url", "operation"),
    [(SQS, "SendMessageBatch"), (SNS, "PublishBatch"), (EVENTS, "PutEvents"), (KINESIS, "PutRecords")],
)
def test_tables_have_the_errors_of_the_service_models(url, operation):
    broker = get_broker(url)
    model = loader.load_service_model(broker.service, "service-2")
    names = (error["shape"] for error in model["operations"][operation]["errors"])
    codes = {model["shapes"][name].get("error", {}).get("code", name) for name in names}
    assert codes - {row.code for row in broker.errors} <= {"DryRunOperationException"}


@pytest.mark.parametrize("url", [SQS, SNS, EVENTS, KINESIS])
def test_invalid_entry_is_the_events_fault(respond, url):
    for case in parse_cases(f"producer refused | {INVALID}"):
        entries = [{"Id": "0", "Code": case.code, "ErrorCode": case.code}]
        body = {"Failed": entries, "Entries": entries, "Records": entries}
        if url == SNS:
            failed = f"<Failed><member><Id>0</Id><Code>{case.code}</Code></member></Failed>"
            body = f"<Response><PublishBatchResult>{failed}</PublishBatchResult></Response>"
        check(case, respond(url, 200, body), url)


@pytest.mark.parametrize(
    ("name", "old_name", "error"),
    [
        ("QueueDoesNotExist", "AWS.SimpleQueueService.NonExistentQueue", "target_missing"),
        ("BatchRequestTooLong", "AWS.SimpleQueueService.BatchRequestTooLong", "payload_too_large"),
        ("KmsOptInRequired", "KMS.OptInRequired", "unauthorized"),
    ],
)
def test_older_names_of_sqs(respond, name, old_name, error):
    result = respond(SQS, 400, as_json(name), {"x-amzn-query-error": f"{old_name};Sender"})
    assert (result.error, result.detail) == (error, old_name[:40])


@pytest.mark.parametrize("url", CASES)
def test_error_without_a_code_shows_its_status(respond, url):
    result = respond(url, 502, "<html>Bad gateway</html>")
    assert (result.error, result.detail) == ("unavailable", "502")


@pytest.mark.parametrize(
    ("code", "message", "cause"),
    [("InvalidSignatureException", "Signature expired: …", "clock_skew"), ("KmsNotFound", "", "kms")],
)
def test_advice_names_the_real_cause(respond, code, message, cause):
    assert explain_failure(respond(SQS, 400, as_json(code, message)), url=SQS).code == cause


@pytest.mark.parametrize(
    ("status", "code", "error"), [(400, "ThrottlingException", "throttled"), (500, "", "unavailable")]
)
def test_failed_bus_check_does_not_hide_a_missing_bus(monkeypatch, status, code, error):
    checks = [json_response(status, as_json(code)), json_response(400, as_json("ResourceNotFoundException"))]
    accepted = json_response(200, {"Entries": [{"EventId": "e"}]})
    service = Service(lambda request: (accepted if b"Entries" in request.body else checks.pop(0))(request))
    monkeypatch.setattr(https, "transport", lambda: service)
    config = Conformance().config(EVENTS.replace("default", "typo"), login=KEYS)
    assert errors(send(config, [event(1)]) + send(config, [event(2)])) == [error, "target_missing"]
