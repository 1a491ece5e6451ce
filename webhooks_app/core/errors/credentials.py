"""Explanations of attempts that failed because a secret reference or an IAM role could not be used.

Each explanation belongs to an attempt detail, which is a short code that narrows down the attempt's error.
"""

from collections.abc import Mapping
from typing import Final

from ..text.texts import Text, translatable

RESOLVER_UNAVAILABLE: Final = "resolver_unavailable"
STS_UNAVAILABLE: Final = "sts_unavailable"
SECRET_NOT_FOUND: Final = "secret_not_found"  # noqa: S105
SECRET_INVALID: Final = "secret_invalid"  # noqa: S105
ROLE_DENIED: Final = "role_denied"
ROLE_UNPROTECTED: Final = "role_unprotected"
ROLE_NOT_ALLOWED: Final = "role_not_allowed"

# The message and the fix for each detail of the error `secret_unavailable`. The operator must fix these
# errors.
SENDER_ERRORS: Final[Mapping[str, tuple[Text, Text]]] = {
    RESOLVER_UNAVAILABLE: (
        translatable("Our secret store is unavailable, so the event has not been sent yet."),
        translatable("We need to restore access to the secret store. No change to the receiver is required."),
    ),
    STS_UNAVAILABLE: (
        translatable("We could not authenticate with AWS, so the event has not been sent yet."),
        translatable(
            "We need to check our AWS credentials and our access to STS. No change to the role is required."
        ),
    ),
}
# These details mean that the secret store, AWS STS or the key service is unavailable. Such a failure does not
# use up an attempt of the delivery. `no_answer` means that the key service, which signs requests, did not
# respond.
OUTAGE_ERRORS: Final = frozenset({*SENDER_ERRORS, "no_answer"})

# The message and the fix for each detail of the error `unauthorized`. The endpoint owner must fix these
# errors.
OWNER_ERRORS: Final[Mapping[str, tuple[Text, Text]]] = {
    SECRET_NOT_FOUND: (
        translatable("The endpoint refers to a secret that does not exist."),
        translatable("Correct the secret reference, or add the secret to the secret store."),
    ),
    SECRET_INVALID: (
        translatable("The endpoint refers to a secret whose value is not valid for its field."),
        translatable("Correct the value in the secret store."),
    ),
    ROLE_DENIED: (
        translatable("AWS denied access to the endpoint's IAM role."),
        translatable(
            "Check the role ARN, and add our principal and the endpoint's external ID to the trust policy."
        ),
    ),
    ROLE_UNPROTECTED: (
        translatable(
            "The endpoint's IAM role does not require the external ID, so other customers could use it."
        ),
        translatable(
            "Add an sts:ExternalId condition with the endpoint's external ID to the role's trust policy."
        ),
    ),
    ROLE_NOT_ALLOWED: (
        translatable("The endpoint's IAM role belongs to our AWS account."),
        translatable("Use a role in your own AWS account."),
    ),
}
