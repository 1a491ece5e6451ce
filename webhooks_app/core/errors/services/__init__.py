"""The documented errors of the brokers and cloud services, with one table for each service."""

from collections.abc import Mapping
from typing import Final

from . import aws, kafka, nats, pubsub, rabbitmq, redis
from .table import ErrorTable, ServiceError

_TABLES_BY_SCHEME: Final[Mapping[str, ErrorTable]] = {
    "amqp": rabbitmq.ERRORS,
    "amqps": rabbitmq.ERRORS,
    "events": aws.EVENTBRIDGE_ERRORS,
    "kafka": kafka.ERRORS,
    "kinesis": aws.KINESIS_ERRORS,
    "nats": nats.ERRORS,
    "pubsub": pubsub.ERRORS,
    "redis": redis.ERRORS,
    "rediss": redis.ERRORS,
    "s3": aws.S3_ERRORS,
    "sns": aws.SNS_ERRORS,
    "sqs": aws.SQS_ERRORS,
}


def find_service_error(url: str, error: str, detail: str) -> ServiceError | None:
    """Return the row behind an attempt's error and detail, if the URL belongs to a built-in broker."""
    scheme = url.partition(":")[0].partition("+")[0].lower()
    rows = _TABLES_BY_SCHEME.get(scheme, ())
    return next((row for row in rows if (row.error, row.detail) == (error, detail)), None)
