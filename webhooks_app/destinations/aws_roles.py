"""Obtain temporary credentials for an endpoint's IAM role.

This is the only module that uses the server's own AWS identity. That identity signs only requests to the
Security Token Service (STS), whose address comes from the server's AWS configuration and never from an
endpoint.
"""

import logging
from contextlib import closing
from contextvars import ContextVar
from time import monotonic
from typing import Any, Final, NamedTuple
from uuid import uuid4

from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from botocore.loaders import Loader
from botocore.session import Session

from ..conf import current
from ..core.errors.credentials import ROLE_DENIED, ROLE_NOT_ALLOWED, ROLE_UNPROTECTED, STS_UNAVAILABLE
from ..core.errors.services.aws import STS_ERRORS
from ..core.secrets import iam
from ..core.text.untrusted import sanitize_name
from .broker import Place
from .lookups import TIMEOUT_SECONDS, CredentialCache, CredentialError

logger = logging.getLogger("webhooks_app.destinations")

# 900 seconds is the shortest session that STS offers. Credentials are cached for 600 seconds, so they are
# renewed five minutes before they expire.
SESSION_SECONDS, CACHE_SECONDS = 900, 600
# Customers see this session name in CloudTrail.
SESSION_NAME: Final = "webhooks"
_DEFAULT_REGIONS: Final = {"aws-cn": "cn-north-1", "aws-us-gov": "us-gov-west-1"}

# The service models are large, so all clients share one loader.
loader: Final = Loader()
# Whether this thread is calling STS, whose responses botocore must not log.
is_assuming_role: ContextVar[bool] = ContextVar("webhooks_sts_call", default=False)


class _Role(NamedTuple):
    arn: str
    external_id: str
    owner: str
    is_emulated: bool


def get_role_credentials(place: Place, *, seconds: float, is_emulated: bool) -> Credentials:
    """Return the credentials of an endpoint's role within `seconds`. Raise CredentialError on failure.

    Emulators accept every AssumeRole request, so `is_emulated` skips the checks that need real IAM.
    """
    role = _Role(place.login.role_arn, place.login.external_id, place.owner, is_emulated)
    return cache.get(role, monotonic() + seconds)


def _fetch_credentials(role: _Role) -> Credentials:
    principal = current().AWS_PRINCIPAL_ARN
    if principal is None:
        logger.error('Cannot assume %s, because WEBHOOKS["AWS_PRINCIPAL_ARN"] is not set.', role.arn)
        raise CredentialError(STS_UNAVAILABLE)
    is_assuming_role.set(True)  # Each lookup has its own thread, so the value needs no reset.
    try:
        if not iam.may_use_role(role.owner, role.arn, principal):
            raise CredentialError(ROLE_NOT_ALLOWED)
        with closing(_create_client(principal)) as client:
            return _assume_protected_role(client, role, principal)
    except CredentialError:
        raise
    except Exception as error:  # Credential providers raise many exception types.
        code = sanitize_name(_get_error_code(error)) if isinstance(error, ClientError) else ""
        message = "Could not assume %s (%s). Check this server's AWS credentials and its access to STS."
        logger.error(message, role.arn, code or type(error).__name__)
        raise CredentialError(STS_UNAVAILABLE, code) from None


def _assume_protected_role(client: Any, role: _Role, principal: str) -> Credentials:
    # If AWS_PRINCIPAL_ARN named the wrong account, tenants could use roles in the server's real account.
    if not role.is_emulated and client.get_caller_identity()["Account"] != iam.get_account(principal):
        logger.error("This server's AWS credentials do not belong to the account in AWS_PRINCIPAL_ARN.")
        raise CredentialError(STS_UNAVAILABLE)
    credentials = _try_assume(client, role, role.external_id)
    if credentials is None:
        raise CredentialError(ROLE_DENIED)
    # The external ID tells AWS on whose behalf the app assumes the role. Reject a role that also accepts a
    # random external ID, because any tenant that knows the role's ARN could use that role.
    if not role.is_emulated and _try_assume(client, role, str(uuid4())):
        raise CredentialError(ROLE_UNPROTECTED)
    return credentials


def _try_assume(client: Any, role: _Role, external_id: str) -> Credentials | None:
    """Return the role's credentials, or None if AWS denies access."""
    try:
        issued = client.assume_role(
            RoleArn=role.arn,
            RoleSessionName=SESSION_NAME,
            DurationSeconds=SESSION_SECONDS,
            ExternalId=external_id,
        )["Credentials"]
    except ClientError as error:
        _, detail = STS_ERRORS.classify(_get_error_code(error))
        if detail == ROLE_DENIED:
            return None
        raise
    return Credentials(issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"])


def _get_error_code(error: ClientError) -> str:
    return str(error.response.get("Error", {}).get("Code", ""))


def _create_client(principal: str) -> Any:
    """Return an STS client. A new session also picks up credentials that were replaced on disk."""
    session, proxy = Session(), current().PROXY_URL
    session.register_component("data_loader", loader)
    # Tokens from the global endpoint are not valid in opt-in regions.
    session.set_config_variable("sts_regional_endpoints", "regional")
    # Credential providers that call STS themselves, such as web identity, also use the default configuration.
    session.set_default_client_config(
        Config(
            connect_timeout=TIMEOUT_SECONDS,
            read_timeout=TIMEOUT_SECONDS,
            retries={"total_max_attempts": 1, "mode": "standard"},
            proxies={"https": proxy} if proxy else {},
        )
    )
    default_region = _DEFAULT_REGIONS.get(iam.get_partition(principal), "us-east-1")
    return session.create_client("sts", session.get_config_variable("region") or default_region)


cache: Final = CredentialCache(_fetch_credentials, cache_seconds=CACHE_SECONDS, outage_detail=STS_UNAVAILABLE)
