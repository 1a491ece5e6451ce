"""The errors of NATS: protocol errors, the statuses of pull requests, and JetStream's five-digit codes."""

from typing import Final

from ..brokers import LOGIN_TOO_LONG
from .table import NOBODY, OPERATOR, OWNER, ErrorTable, permanent, temporary

# The code of the protocol errors, which only their message identifies.
PROTOCOL: Final = "-ERR"
_PROTOCOL_MISMATCH: Final = "parser? error|unknown protocol|invalid client protocol|route port"

ERRORS: Final = ErrorTable(
    temporary("unauthorized", OWNER, PROTOCOL, pattern="permissions", detail="permissions"),
    # The login is the only command from the app that can exceed the server's line length limit.
    temporary("unauthorized", OWNER, PROTOCOL, pattern="control line", detail=LOGIN_TOO_LONG),
    temporary("unavailable", NOBODY, PROTOCOL, pattern="timeout", detail="timeout"),
    temporary("unauthorized", OWNER, PROTOCOL, pattern="auth", detail="login"),
    temporary("tls", OWNER, PROTOCOL, pattern="tls", detail="required"),
    temporary("throttled", OWNER, PROTOCOL, pattern="connections|throttling", detail="connections"),
    temporary("throttled", OWNER, PROTOCOL, pattern="subscriptions", detail="subscriptions"),
    # This error closes the connection without naming the message, so no event can be blamed.
    temporary("unavailable", OWNER, PROTOCOL, pattern="maximum payload", detail="max_payload"),
    temporary("unavailable", OPERATOR, PROTOCOL, pattern="slow consumer", detail="slow_consumer"),
    temporary("reset", OWNER, PROTOCOL, pattern="empty response|stale connection", detail="closed"),
    temporary("invalid_response", OWNER, PROTOCOL, pattern=_PROTOCOL_MISMATCH, detail="protocol"),
    # Statuses. 404 and 408 are not errors, because they end a pull request that has no more messages.
    temporary("unavailable", NOBODY, "409", pattern="leadership|shutdown", detail="leader_changed"),
    temporary("unavailable", NOBODY, "409", pattern="consumer deleted", detail="consumer_deleted"),
    temporary("throttled", OWNER, "409", pattern="exceed", detail="consumer_limit"),
    temporary("unavailable", OWNER, "400 409 423 503"),
    # JetStream codes.
    permanent("payload_too_large", "10054 10097"),  # The message, or its headers.
    # The limits of the account or server. 10077 is a full stream, and 10026 is too many consumers.
    temporary("throttled", OWNER, "10002 10023 10026 10028 10047 10077 10121 10167"),
    # JetStream is disabled (10039, 10076), or the stream is missing or does not match.
    temporary("target_missing", OWNER, "10039 10059 10060 10076 10093"),
    # A work queue stream has another consumer, or the subscription does not start at its first message.
    temporary("in_use", OWNER, "10099 10100"),
    temporary("unsupported_start", OPERATOR, "10101"),
    # The stream is sealed (10109) or offline, or rejects one of the endpoint's `Nats-` headers.
    temporary("unavailable", OWNER, "10070 10071 10109 10111 10118 10119 10165 10166"),
    # There is no leader (10008), the consumer must be created again (10014), or a copy is being stored.
    temporary("unavailable", NOBODY, "10008 10014 10158"),
)
