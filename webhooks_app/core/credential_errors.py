"""The attempt details for secret references and IAM roles that cannot be used, with their explanations."""

from collections.abc import Mapping
from typing import Final

from .texts import Text, say

RESOLVER_UNAVAILABLE: Final = "resolver_unavailable"
STS_UNAVAILABLE: Final = "sts_unavailable"
SECRET_NOT_FOUND: Final = "secret_not_found"  # noqa: S105
SECRET_INVALID: Final = "secret_invalid"  # noqa: S105
ROLE_DENIED: Final = "role_denied"
ROLE_UNPROTECTED: Final = "role_unprotected"
ROLE_NOT_ALLOWED: Final = "role_not_allowed"

# The message and the fix for each detail of `secret_unavailable`. The operator must fix these.
SENDER_ERRORS: Final[Mapping[str, tuple[Text, Text]]] = {
    RESOLVER_UNAVAILABLE: (
        say("Our secret store is unavailable, so the event has not been sent yet."),
        say("We need to restore access to the secret store. No change to the receiver is required."),
    ),
    STS_UNAVAILABLE: (
        say("We could not authenticate with AWS, so the event has not been sent yet."),
        say("We need to check our AWS credentials and our access to STS. No change to the role is required."),
    ),
}
# These details do not advance the retry schedule. `no_answer` is an outage of the key service.
OUTAGES: Final = frozenset({*SENDER_ERRORS, "no_answer"})

# The message and the fix for each detail of `unauthorized`. The endpoint owner must fix these.
OWNER_ERRORS: Final[Mapping[str, tuple[Text, Text]]] = {
    SECRET_NOT_FOUND: (
        say("The webhook refers to a secret that does not exist."),
        say("Correct the secret reference, or add the secret to the secret store."),
    ),
    SECRET_INVALID: (
        say("The webhook refers to a secret whose value is not valid for its field."),
        say("Correct the value in the secret store."),
    ),
    ROLE_DENIED: (
        say("AWS denied access to the webhook's IAM role."),
        say("Check the role ARN, and add our principal and the webhook's external ID to the trust policy."),
    ),
    ROLE_UNPROTECTED: (
        say("The webhook's IAM role does not require the external ID, so other customers could use it."),
        say("Add an sts:ExternalId condition with the webhook's external ID to the role's trust policy."),
    ),
    ROLE_NOT_ALLOWED: (
        say("The webhook's IAM role belongs to our AWS account."),
        say("Use a role in your own AWS account."),
    ),
}
