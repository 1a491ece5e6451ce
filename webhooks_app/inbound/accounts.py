"""Whether a request is from the provider that its URL names."""

import logging

from django.utils.module_loading import import_string

from ..conf import current
from ..core.inbound import Account, account_of
from ..core.untrusted import printable
from .providers import PROVIDERS, CertificateUnavailable, Incoming, Provider

logger = logging.getLogger("webhooks_app.inbound")


def find_account(provider: str, tenant: str | None) -> Account | None:
    """Return what a provider signs with, for all or for one tenant; None: nobody expects its webhooks."""
    name, settings = provider if tenant is None else f"{provider}/{tenant}", current().INBOUND_SECRETS
    if not isinstance(settings, str):
        return settings.get(name)
    found = import_string(settings)(provider, tenant)
    return None if found is None else account_of(name, found)


def is_genuine(provider: Provider, account: Account, request: Incoming) -> bool:
    """Whether one of the secrets has signed the request. Raises CertificateUnavailable."""
    return any(_is_signed(provider, secret, request) for secret in account.secrets)


def _is_signed(provider: Provider, secret: str, request: Incoming) -> bool:
    try:
        return provider.is_genuine(secret, request)
    except CertificateUnavailable:
        raise
    except Exception as error:  # a stranger may send anything, and what cannot be read is not genuine
        logger.debug("a request could not be verified: %s", type(error).__name__)
        return False


def account_fault(account: Account) -> str:
    """Return why no request could ever be genuine; "" when one could."""
    provider = provider_of(account)
    if provider is None:
        return f"there is no provider {printable(account.scheme)}; there are {', '.join(PROVIDERS)}"
    if not account.secrets:
        return "the secret is empty"
    for secret in account.secrets:
        try:
            provider.check_secret(secret)
        except Exception:  # whose words may repeat the secret
            return "the secret is none of this provider's"
    return ""


def provider_of(account: Account) -> Provider | None:
    """Return the plug-in that verifies an account's requests; a system check reports that there is none."""
    return PROVIDERS.get(account.scheme)
