"""Look up provider accounts and verify requests with their secrets.

A provider is a service that sends webhooks to you, such as Stripe. An account is one entry of the
INBOUND_SECRETS setting, which holds the secrets for a provider and, optionally, for one tenant.
"""

import logging

from django.utils.module_loading import import_string

from ..conf import current
from ..core.secrets.inbound import ProviderAccount, parse_account
from ..core.text.untrusted import escape_unprintable
from .providers import PROVIDERS, CertificateUnavailable, InboundRequest, Provider

logger = logging.getLogger("webhooks_app.inbound")


def find_account(provider_name: str, tenant: str | None) -> ProviderAccount | None:
    """Return the account for a provider and an optional tenant, or None if none is configured."""
    name, setting = (
        provider_name if tenant is None else f"{provider_name}/{tenant}",
        current().INBOUND_SECRETS,
    )
    # The setting is either a dict of accounts or the dotted path of a function that looks one up.
    if not isinstance(setting, str):
        return setting.get(name)
    config = import_string(setting)(provider_name, tenant)
    return None if config is None else parse_account(name, config)


def verify_request(provider: Provider, account: ProviderAccount, request: InboundRequest) -> bool:
    """Return whether the request is signed with one of the secrets. Raises CertificateUnavailable."""
    return any(_is_signed(provider, secret, request) for secret in account.secrets)


def _is_signed(provider: Provider, secret: str, request: InboundRequest) -> bool:
    try:
        return provider.verify(secret, request)
    except CertificateUnavailable:
        raise
    except Exception as error:  # The request is untrusted, and any parsing error means that it is invalid.
        logger.debug("Could not verify an inbound request: %s", type(error).__name__)
        return False


def get_account_error(account: ProviderAccount) -> str:
    """Return the configuration error that makes an account unusable, or an empty string."""
    provider = get_provider(account)
    if provider is None:
        return f"unknown provider {escape_unprintable(account.scheme)}; choose one of {', '.join(PROVIDERS)}"
    if not account.secrets:
        return "the secret is empty"
    for secret in account.secrets:
        try:
            provider.check_secret(secret)
        except Exception:  # The exception's message could contain the secret.
            return "the secret is not valid for this provider"
    return ""


def get_provider(account: ProviderAccount) -> Provider | None:
    """Return the account's provider, or None if it is unknown. A system check reports unknown providers."""
    return PROVIDERS.get(account.scheme)
