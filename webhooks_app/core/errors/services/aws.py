"""The errors of the AWS services, and of the stores that are compatible with S3."""

import re
from typing import Final

from ..brokers import CLOCK_SKEW
from ..credentials import ROLE_DENIED, STS_UNAVAILABLE
from .table import NOBODY, OPERATOR, OWNER, ErrorTable, permanent, temporary

_INVALID_INPUT: Final = """ValidationError ValidationException InvalidParameter InvalidParameterValue
    ParameterValueInvalid InvalidArgument InvalidArgumentException"""
# Several services have no code for an oversized message, and report the size only in the message.
_TOO_LARGE: Final = "too long|too large|shorter than|less than or equal|over the limit"
_WRONG_CLOCK: Final = "^Signature (expired|not yet current)"
_SIGNATURE: Final = "SignatureDoesNotMatch InvalidSignatureException"

# The errors that every service can return.
COMMON_ERRORS: Final = ErrorTable(
    temporary("unavailable", OPERATOR, _SIGNATURE, pattern=_WRONG_CLOCK, detail=CLOCK_SKEW),
    temporary("unavailable", OPERATOR, "RequestExpired RequestTimeTooSkewed"),
    # Only the credentials of a role have a token, and the app renews them.
    temporary("unavailable", OPERATOR, "ExpiredToken ExpiredTokenException"),
    temporary("unavailable", OPERATOR, "MissingAction MissingParameter MalformedQueryString"),
    temporary("unavailable", OPERATOR, "InvalidParameterCombination InvalidQueryParameter"),
    temporary("unauthorized", OWNER, f"{_SIGNATURE} IncompleteSignature MissingAuthenticationToken"),
    temporary("unauthorized", OWNER, "AccessDenied AccessDeniedException NotAuthorized OptInRequired"),
    temporary("unauthorized", OWNER, "InvalidClientTokenId UnrecognizedClientException InvalidSecurity"),
    temporary("throttled", OWNER, "Throttling ThrottlingException"),
    temporary("unavailable", OWNER, "InvalidAction"),
    temporary("unavailable", NOBODY, "InternalFailure InternalError ServiceUnavailable RequestTimeout"),
)
_MESSAGE_ERRORS: Final = ErrorTable(
    COMMON_ERRORS,
    permanent("payload_too_large", _INVALID_INPUT, pattern=_TOO_LARGE),
    permanent("refused", _INVALID_INPUT),
)
_BATCH_ERRORS: Final = ErrorTable(
    permanent("payload_too_large", "BatchRequestTooLong"),
    temporary("unavailable", OPERATOR, "EmptyBatchRequest TooManyEntriesInBatchRequest"),
    temporary("unavailable", OPERATOR, "InvalidBatchEntryId BatchEntryIdsNotDistinct"),
)

SQS_ERRORS: Final = ErrorTable(
    _MESSAGE_ERRORS,
    _BATCH_ERRORS,
    permanent("refused", "InvalidMessageContents"),
    temporary("target_missing", OWNER, "QueueDoesNotExist InvalidAddress KmsNotFound"),
    temporary("unauthorized", OWNER, "KmsAccessDenied KmsOptInRequired"),
    temporary("throttled", OWNER, "RequestThrottled KmsThrottled"),
    temporary("unavailable", OWNER, "UnsupportedOperation KmsDisabled KmsInvalidState KmsInvalidKeyUsage"),
)
SNS_ERRORS: Final = ErrorTable(
    _MESSAGE_ERRORS,
    _BATCH_ERRORS,
    temporary("target_missing", OWNER, "NotFound KMSNotFound"),
    temporary("unauthorized", OWNER, "AuthorizationError KMSAccessDenied KMSOptInRequired"),
    temporary("throttled", OWNER, "KMSThrottling"),
    temporary("unavailable", OWNER, "KMSDisabled KMSInvalidState"),
    temporary("unavailable", OWNER, "EndpointDisabled PlatformApplicationDisabled"),
)
EVENTBRIDGE_ERRORS: Final = ErrorTable(
    _MESSAGE_ERRORS,
    permanent("refused", "MalformedDetail"),
    temporary("target_missing", OWNER, "ResourceNotFoundException"),
    temporary("unauthorized", OWNER, "NotAuthorizedForSourceException NotAuthorizedForDetailTypeException"),
    temporary("unavailable", OWNER, "InvalidAccountIdException RedactionFailure"),
    temporary("unavailable", NOBODY, "InternalException"),
)
KINESIS_ERRORS: Final = ErrorTable(
    _MESSAGE_ERRORS,
    temporary("target_missing", OWNER, "ResourceNotFoundException KMSNotFoundException"),
    temporary("unauthorized", OWNER, "KMSAccessDeniedException KMSOptInRequired"),
    temporary("throttled", OWNER, "ProvisionedThroughputExceededException KMSThrottlingException"),
    temporary("unavailable", OWNER, "KMSDisabledException KMSInvalidStateException"),
    temporary("unavailable", NOBODY, "InternalFailureException"),
)
S3_ERRORS: Final = ErrorTable(
    COMMON_ERRORS,
    permanent("payload_too_large", "EntityTooLarge MaxMessageLengthExceeded"),
    temporary("unauthorized", OWNER, "InvalidAccessKeyId InvalidToken AccountProblem AllAccessDisabled"),
    temporary("unauthorized", OWNER, "InvalidPayer NotSignedUp"),
    temporary("target_missing", OWNER, "NoSuchBucket InvalidBucketName AuthorizationHeaderMalformed"),
    temporary("target_missing", OWNER, "PermanentRedirect TemporaryRedirect Redirect"),
    # An object's name is made of the URL's prefix and a hash, so the event is never the cause.
    temporary("target_missing", OWNER, "KeyTooLongError InvalidObjectName XMinioInvalidObjectName"),
    temporary("throttled", OWNER, "SlowDown TooManyRequests XMinioAdminBucketQuotaExceeded"),
    temporary("unavailable", OWNER, "InvalidRequest InvalidArgument InvalidBucketState MethodNotAllowed"),
    temporary("unavailable", OWNER, "NotImplemented XMinioStorageFull"),
    temporary("unavailable", OPERATOR, "InvalidDigest MissingContentLength MetadataTooLarge ExpiredRequest"),
    temporary("unavailable", NOBODY, "BadDigest IncompleteBody OperationAborted"),
    # Cloudflare R2 and MinIO.
    temporary("unauthorized", OWNER, "Unauthorized NotEntitled ObjectLockedByBucketPolicy"),
    temporary("unavailable", NOBODY, "ClientDisconnect XMinioServerNotInitialized"),
)

# The app signs requests to STS with the server's own identity, so most common errors are the operator's.
STS_ERRORS: Final = ErrorTable(
    temporary(
        "unauthorized", OWNER, "AccessDenied RegionDisabledException ValidationError", detail=ROLE_DENIED
    ),
    temporary(
        "secret_unavailable",
        OPERATOR,
        """InvalidClientTokenId SignatureDoesNotMatch ExpiredToken ExpiredTokenException RequestExpired
        MalformedPolicyDocument PackedPolicyTooLarge Throttling InternalFailure ServiceUnavailable""",
        detail=STS_UNAVAILABLE,
    ),
)

# Compatible servers have codes of their own. The name of such a code can only select a temporary error.
_ERRORS_BY_NAME: Final = {
    "Skewed|Expired": "unavailable",
    "Thrott|SlowDown|Exceeded|TooMany": "throttled",
    "NonExistent|DoesNotExist|NotFound|NoSuch|Redirect": "target_missing",
    "Denied|Authoriz|Authenticat|Signature|AccessKey|Token|Unrecognized|Subscription": "unauthorized",
}
_ERRORS_BY_STATUS: Final = {
    401: "unauthorized",
    403: "unauthorized",
    404: "target_missing",
    413: "payload_too_large",
    429: "throttled",
}


def classify_error(table: ErrorTable, code: str, message: str, *, status: int | None) -> tuple[str, str]:
    """Return the error and the detail to record. `status` is None for the result of one entry."""
    # SQS also reports its codes under their older names, most of which only add this prefix.
    name = code.removeprefix("AWS.SimpleQueueService.")
    row = table.find(name, message)
    if row is None:
        guesses = (error for pattern, error in _ERRORS_BY_NAME.items() if re.search(pattern, code))
        return next(guesses, _ERRORS_BY_STATUS.get(status or 0, "unavailable")), code or str(status)
    # The event is not at fault if the service has failed. Invalid input can also be the endpoint's URL,
    # unless the error belongs to one entry.
    is_doubtful = status is not None and (
        status >= 500 or (row.error == "refused" and name in _INVALID_INPUT.split())
    )
    error = "unavailable" if row.is_permanent and is_doubtful else row.error
    return error, code if row.detail == name else row.detail
