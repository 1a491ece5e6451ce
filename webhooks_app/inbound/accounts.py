"""Look up provider accounts and verify requests with their secrets.

A provider is a service that sends webhooks to you, such as Stripe. An account is one entry of the
INBOUND_SECRETS setting, which holds the secrets for a provider and, optionally, for one tenant.
"""

from dataclasses import replace

from django.utils.module_loading import import_string

from ..conf import current
from ..conf.development import is_development
from ..core.providers import RequestRejected
from ..core.secrets.inbound import ProviderAccount, parse_account
from ..core.text.untrusted import escape_unprintable
from .providers import PROVIDERS, CertificateUnavailable, InboundRequest, Provider
from .providers.custom import UnusableClass, load_provider

_EMPTY_SECRET = "the secret is empty"  # noqa: S105
_INVALID_SECRET = "the secret is not valid for this provider"  # noqa: S105


class UnusableScheme(Exception):
    """An account's scheme is neither a built-in provider nor a usable class. The message says why."""


def build_account_name(provider_name: str, tenant: str | None) -> str:
    """Return an account's name as it appears in the URL and in INBOUND_SECRETS."""
    return provider_name if tenant is None else f"{provider_name}/{tenant}"


def find_account(provider_name: str, tenant: str | None) -> ProviderAccount | None:
    """Return the account for a provider and an optional tenant, or None if none is configured."""
    name = build_account_name(provider_name, tenant)
    setting = current().INBOUND_SECRETS
    # The setting is either a dict of accounts or the dotted path of a function that looks one up.
    if not isinstance(setting, str):
        return setting.get(name)
    config = import_string(setting)(provider_name, tenant)
    if config is None:
        return None
    account = parse_account(name, config)
    # The URL must not choose a class, even if a project's own route or function passes a dotted name on.
    return None if is_class_path(account.scheme) and account.scheme in name else account


def is_class_path(scheme: str) -> bool:
    """Return whether a scheme names a project's class instead of a built-in provider."""
    return "." in scheme


def get_provider(account: ProviderAccount) -> Provider:
    """Return the account's provider. Raises UnusableScheme."""
    if account.scheme in PROVIDERS:
        provider = PROVIDERS[account.scheme]
        return replace(provider, is_test=None) if account.is_sandbox or is_development() else provider
    name = escape_unprintable(account.scheme)
    if not is_class_path(account.scheme):
        raise UnusableScheme(f"unknown provider {name}; choose one of {', '.join(PROVIDERS)}")
    try:
        # A function can return values that tenants have entered.
        return load_provider(account.scheme, may_import=not isinstance(current().INBOUND_SECRETS, str))
    except UnusableClass as error:
        raise UnusableScheme(f"the scheme {name} {error}") from None


def verify_request(provider: Provider, account: ProviderAccount, request: InboundRequest) -> str:
    """Return the secret that signed the request. Raises RequestRejected or CertificateUnavailable."""
    reasons = []
    for secret in account.secrets:
        try:
            if provider.verify(secret, request):
                return secret
        except CertificateUnavailable:
            raise
        except RequestRejected as error:
            reasons.append(str(error))
        except Exception as error:
            # The request is untrusted, and any parsing error means that it is invalid.
            malformed = f"a signature header or the body is malformed ({type(error).__name__})"
            reasons.append(malformed if _is_valid_secret(provider, secret) else _INVALID_SECRET)
    # During a rotation, one secret never matches, so any other reason says more.
    raise RequestRejected(next(iter(reasons), provider.mismatch_reason if account.secrets else _EMPTY_SECRET))


def get_secret_error(provider: Provider, account: ProviderAccount) -> str:
    """Return what is wrong with an account's secrets, or an empty string."""
    if not account.secrets:
        return _EMPTY_SECRET
    return "" if all(_is_valid_secret(provider, secret) for secret in account.secrets) else _INVALID_SECRET


def _is_valid_secret(provider: Provider, secret: str) -> bool:
    try:
        provider.check_secret(secret)
    except Exception:  # The exception's message could contain the secret.
        return False
    return True
