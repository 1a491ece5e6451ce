"""The errors of Kafka's Produce, Fetch, ListOffsets, Metadata and SASL requests, by kafka-python's names."""

from typing import Final

from .table import NOBODY, OPERATOR, OWNER, ErrorTable, permanent, temporary

ERRORS: Final = ErrorTable(
    permanent("payload_too_large", "MESSAGE_SIZE_TOO_LARGE RECORD_LIST_TOO_LARGE"),
    permanent("refused", "INVALID_RECORD"),
    temporary("unauthorized", OWNER, "TOPIC_AUTHORIZATION_FAILED CLUSTER_AUTHORIZATION_FAILED"),
    temporary("unauthorized", OWNER, "GROUP_AUTHORIZATION_FAILED TRANSACTIONAL_ID_AUTHORIZATION_FAILED"),
    temporary("unauthorized", OWNER, "DELEGATION_TOKEN_AUTHORIZATION_FAILED"),
    temporary("unauthorized", OWNER, "SASL_AUTHENTICATION_FAILED UNSUPPORTED_SASL_MECHANISM"),
    temporary("unauthorized", OWNER, "ILLEGAL_SASL_STATE"),  # The broker does not expect a login.
    temporary("target_missing", OWNER, "UNKNOWN_TOPIC_OR_PARTITION INVALID_TOPIC"),
    # Azure Event Hubs returns POLICY_VIOLATION when a namespace exceeds its throughput units.
    temporary("throttled", OWNER, "POLICY_VIOLATION THROTTLING_QUOTA_EXCEEDED"),
    temporary("timeout", OWNER, "REQUEST_TIMED_OUT", detail="wait"),
    temporary("invalid_response", OWNER, "UNSUPPORTED_VERSION"),
    # Azure Event Hubs returns UNSUPPORTED_FOR_MESSAGE_FORMAT for every codec except gzip.
    temporary("unavailable", OWNER, "UNSUPPORTED_FOR_MESSAGE_FORMAT UNSUPPORTED_COMPRESSION_TYPE"),
    temporary("unavailable", OWNER, "NOT_ENOUGH_REPLICAS NOT_ENOUGH_REPLICAS_AFTER_APPEND"),
    temporary("unavailable", OWNER, "KAFKA_STORAGE_ERROR LISTENER_NOT_FOUND CORRUPT_MESSAGE UNKNOWN"),
    # A record's timestamp is the worker's current time.
    temporary("unavailable", OPERATOR, "INVALID_TIMESTAMP INVALID_REQUIRED_ACKS INVALID_REQUEST"),
    temporary("unavailable", NOBODY, "LEADER_NOT_AVAILABLE NOT_LEADER_FOR_PARTITION REPLICA_NOT_AVAILABLE"),
    temporary("unavailable", NOBODY, "BROKER_NOT_AVAILABLE NETWORK_EXCEPTION OFFSET_NOT_AVAILABLE"),
    temporary("unavailable", NOBODY, "FENCED_LEADER_EPOCH UNKNOWN_LEADER_EPOCH"),
    temporary("unavailable", NOBODY, "UNKNOWN_TOPIC_ID INCONSISTENT_TOPIC_ID"),
)
