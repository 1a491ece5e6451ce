"""Install commands for optional dependencies.

The commands name the dependencies instead of an extra of this package. They therefore work in any
directory, whether the package was installed from a checkout, a git URL or a wheel.
"""

from typing import Final

# The pip requirement of each extra.
REQUIREMENTS: Final = {
    "aws": "botocore>=1.41,<2",
    "curl": "pycurl>=7.49.1,<8",
    "kafka": "kafka-python[crc32c,snappy,zstd]>=3.0.12,<3.1",
    "nats": "nats-py>=2.15,<2.18",
    "otel": "opentelemetry-api>=1.20,<2",
    "postgres": "psycopg[binary]>=3.3.6,<4",
    "prometheus": "prometheus-client>=0.15,<1",
    "pubsub": "pyjwt>=2.8,<3",
    "rabbitmq": "amqp>=5.4.2,<6",
    "rfc9421": "http-message-signatures>=3,<4",
    "schemas": "jsonschema-rs>=0.35,<1",
}
# The extra that has the tested versions of the client of each type of destination or topic source.
EXTRA_BY_KIND: Final = {
    "eventbridge": "aws",
    "kafka": "kafka",
    "kinesis": "aws",
    "nats": "nats",
    "pubsub": "pubsub",
    "rabbitmq": "rabbitmq",
    "s3": "aws",
    "sns": "aws",
    "sqs": "aws",
}
# The package of each Kafka codec outside the standard library. lz4 has no wheels for Python 3.15, so the
# kafka extra leaves it out.
CODEC_PACKAGES: Final = {"lz4": "lz4", "snappy": "python-snappy", "zstd": "zstandard"}


def get_codec_fix(codec: str) -> str:
    """Return the advice for a missing Kafka codec, which is a key of CODEC_PACKAGES."""
    note = " (this can need a C compiler)" if codec == "lz4" else ""
    return (
        f"Install the {codec} codec for your project's workers, and restart them{note}: "
        f"pip install {CODEC_PACKAGES[codec]}"
    )


def install_command(extra: str) -> str:
    """Return the shell command that installs the dependency of an extra."""
    return f'pip install "{REQUIREMENTS[extra]}"'
