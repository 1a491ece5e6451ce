"""Explanations of message broker failures for which the general advice in `causes` would be misleading.

An attempt records an error code and a detail, which is a short code that narrows down the error.
"""

from collections.abc import Mapping
from typing import Final

from ..text.texts import Text, translatable

# Values of an attempt's detail.
NODE_ADDRESS: Final = "node_address"
NODE_PORT: Final = "node_port"
NO_LOGIN: Final = "no_login"
LOGIN_TOO_LONG: Final = "login_too_long"
WAIT_DENIED: Final = "wait_denied"
CLOCK_SKEW: Final = "clock_skew"
KEY_FILE_INVALID: Final = "key_file_invalid"
KEY_REJECTED: Final = "key_rejected"
PUBLISH_DENIED: Final = "publish_denied"
API_DISABLED: Final = "api_disabled"
SCHEMA_MISMATCH: Final = "schema_mismatch"

# The message and the fix for each pair of error code and detail. The endpoint owner must fix these errors.
BROKER_ERRORS: Final[Mapping[tuple[str, str], tuple[Text, Text]]] = {
    ("ssrf_blocked", NODE_ADDRESS): (
        translatable("The broker advertises a node whose address is not public."),
        translatable("Make every node advertise a public address, or ask us to allow its address."),
    ),
    ("ssrf_blocked", NODE_PORT): (
        translatable("The broker advertises a node on a port that is not allowed."),
        translatable("Make every node use a standard port, or ask us to allow its port."),
    ),
    ("reset", NO_LOGIN): (
        translatable("The broker closed the connection. It probably requires a login."),
        translatable("Add a username and password to the endpoint."),
    ),
    ("unauthorized", LOGIN_TOO_LONG): (
        translatable("The endpoint's credentials are longer than the broker allows."),
        translatable("Increase max_control_line on the NATS server, or use shorter credentials."),
    ),
    ("unauthorized", WAIT_DENIED): (
        translatable("The endpoint's Redis user is not allowed to wait for replicas."),
        translatable(
            "Grant the user the +wait permission, or remove the replicas option from the endpoint's URL."
        ),
    ),
    ("unauthorized", KEY_FILE_INVALID): (
        translatable("The endpoint's password is not the key file of a service account."),
        translatable("Use the whole JSON key file as the password."),
    ),
    ("unauthorized", KEY_REJECTED): (
        translatable("Google rejected the service account's key, or our clock is wrong."),
        translatable("Check that the account and its key exist and are enabled, or enter a new key file."),
    ),
    ("unauthorized", PUBLISH_DENIED): (
        translatable("The service account is not allowed to publish to the topic."),
        translatable("Grant it the Pub/Sub Publisher role on the topic, and check the project in the URL."),
    ),
    ("unauthorized", API_DISABLED): (
        translatable("The Pub/Sub API is not enabled in the Google Cloud project."),
        translatable("Enable the API in the project that the service account belongs to."),
    ),
    ("unavailable", "FAILED_PRECONDITION"): (
        translatable("A setting of the topic or its Google Cloud project prevents publishing."),
        translatable(
            "Check that billing is enabled and that the topic's encryption key is available. If the topic is "
            "restricted to some regions, use the host of an allowed region, such as "
            "europe-west1-pubsub.googleapis.com."
        ),
    ),
    ("refused", SCHEMA_MISMATCH): (
        translatable("The event does not match the topic's schema."),
        translatable("Change or remove the topic's schema, and then resend the event."),
    ),
    **dict.fromkeys(
        (("unavailable", "UNSUPPORTED_FOR_MESSAGE_FORMAT"), ("unavailable", "UNSUPPORTED_COMPRESSION_TYPE")),
        (
            translatable("The broker does not support the compression or the format of the records."),
            translatable("Remove the compression option from the endpoint's URL, or set it to gzip."),
        ),
    ),
}

# The details that mean that the worker's clock differs from the service's.
CLOCK_DETAILS: Final = frozenset(
    {CLOCK_SKEW, "RequestTimeTooSkewed", "RequestExpired", "ExpiredRequest", "INVALID_TIMESTAMP"}
)
CLOCK_ERROR: Final = (
    translatable("The service rejected the request because our clock differs from its clock."),
    translatable("We need to check our clock. If you run the service yourself, check its clock too."),
)
KMS_ERROR: Final = (
    translatable("AWS could not use the KMS key that encrypts the events."),
    translatable("Check that the key exists and is enabled, and that the endpoint may use it."),
)
# The message for the other errors that the operator must fix.
OPERATOR_MESSAGE: Final = translatable("The service rejected the request because of a problem on our side.")
# The fixes for the errors that the event's producer must fix, and for those that need no fix.
PRODUCER_FIX: Final = translatable("We need to change the content of such events.")
PASSING_FIX: Final = translatable(
    "This error normally passes without any action. If it continues, check the service's status and logs."
)

# For a broker, these fixes replace the advice for HTTP servers. The keys are values of `Cause.code`.
BROKER_FIXES: Final[Mapping[str, Text]] = {
    "timeout": translatable(
        "Check that all broker nodes are reachable and not overloaded, or increase the endpoint's timeout."
    ),
    "invalid_response": translatable(
        "Check that the URL's scheme and port match the broker, and look for errors in the broker logs."
    ),
}
