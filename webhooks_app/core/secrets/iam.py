"""Rules for the AWS IAM roles that endpoints can use."""

import re
from typing import Any, Final

MAX_ARN_LENGTH: Final = 2_048
_ACCOUNT: Final = r"arn:aws(?:-[a-z]+)*:iam::[0-9]{12}"
_PATH_AND_NAME: Final = r"/(?:[!-~]{1,510}/)?[A-Za-z0-9_+=,.@-]{1,64}"
ROLE_ARN: Final = re.compile(f"{_ACCOUNT}:role{_PATH_AND_NAME}")
_PRINCIPAL_ARN: Final = re.compile(f"{_ACCOUNT}:(?:root|(?:role|user){_PATH_AND_NAME})")


def parse_principal_arn(value: object) -> str:
    """Validate the ARN of an IAM role, user or account. Raise ValueError if it is invalid."""
    if not isinstance(value, str) or not _PRINCIPAL_ARN.fullmatch(value):
        raise ValueError("must be the ARN of an IAM role, user or account")
    return value


def get_account(arn: str) -> str:
    """Return the account ID in a valid ARN."""
    return arn.split(":")[4]


def get_partition(arn: str) -> str:
    """Return the partition in a valid ARN, such as `aws` or `aws-cn`."""
    return arn.split(":")[1]


def may_use_role(owner: str, role_arn: str, principal_arn: str) -> bool:
    """Return whether an endpoint owner may use a role.

    `principal_arn` is the AWS identity with which this app assumes roles. Only platform endpoints may use a
    role in the same AWS account as that identity.
    """
    return owner == "platform" or get_account(role_arn) != get_account(principal_arn)


def build_trust_policy(principal_arn: str, external_id: str) -> dict[str, Any]:
    """Return the trust policy that lets this app assume a role on behalf of one endpoint owner."""
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": principal_arn},
        "Action": "sts:AssumeRole",
        "Condition": {"StringEquals": {"sts:ExternalId": external_id}},
    }
    return {"Version": "2012-10-17", "Statement": [statement]}
