"""The reply codes of AMQP 0-9-1. RabbitMQ uses some codes for several causes, which its message names."""

from typing import Final

from .table import NOBODY, OPERATOR, OWNER, ErrorTable, permanent, temporary

# These two errors are protocol methods, which have no reply code.
NACK: Final = "nack"
CONSUMER_CANCELLED: Final = "consumer_cancelled"

_QUEUE_DOWN: Final = "is down or inaccessible|process is stopped|due to timeout"
_CONNECTION_LIMIT: Final = r"connection limit \(|number of channels opened"

ERRORS: Final = ErrorTable(
    permanent("payload_too_large", "406", pattern="message size"),
    temporary("unavailable", OWNER, "404", pattern=_QUEUE_DOWN, detail="queue_down"),
    temporary("throttled", OWNER, "530", pattern=_CONNECTION_LIMIT, detail="connections"),
    temporary("unauthorized", OWNER, "530", pattern="refused for user"),  # No access to the virtual host.
    temporary("unauthorized", OWNER, "403"),
    # 312 is an unroutable message, and 530 is an unknown virtual host.
    temporary("target_missing", OWNER, "312 404 530"),
    temporary("throttled", OWNER, NACK),
    # 311 is content that the server cannot accept "at the present time", so it is not a size limit.
    temporary("unavailable", OWNER, f"311 313 402 405 406 506 540 541 {CONSUMER_CANCELLED}"),
    temporary("unavailable", OPERATOR, "501 502 503 504 505"),  # The client has violated the protocol.
    temporary("unavailable", NOBODY, "320"),  # The node is shutting down.
)
