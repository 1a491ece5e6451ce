"""Replace the secret references in an endpoint's configuration just before it is used.

A secret reference is the name of a secret in an external store. It is saved instead of the secret itself.
"""

import math
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from functools import partial
from time import monotonic

from .. import conf
from ..core.errors.credentials import OUTAGE_ERRORS
from ..core.secrets.references import ReferencedKey
from ..core.signing import SigningKey
from ..models import Endpoint
from .base import BlockingCall, Steps
from .config import EndpointConfig, Key, Login, load_configs, load_keys
from .lookups import TIMEOUT_SECONDS, CredentialError, NotCachedError
from .secret_resolver import Resolver


def resolve_config(config: EndpointConfig, now: float) -> Steps[EndpointConfig]:
    """Return a copy of the configuration in which each reference is replaced with its secret.

    Signing keys that have expired by `now` (a Unix time) are left out. Secrets that are not cached are looked
    up in a thread, so that the worker's event loop is not blocked. Raises CredentialError if a secret is
    unavailable.
    """
    if config.secret_scope is None:
        return config
    try:
        return _substitute(config, Resolver(config.secret_scope, config.url, None), now)
    except NotCachedError:
        resolver = Resolver(config.secret_scope, config.url, monotonic() + TIMEOUT_SECONDS)
    # The calls with the same `BlockingCall.owner` can use only a share of the threads. All lookups have the
    # owner "secret-resolver", so that an unresponsive secret store cannot occupy the threads that deliveries
    # to brokers need.
    resolved: EndpointConfig = yield BlockingCall(
        "secret-resolver", partial(_substitute, config, resolver, now)
    )
    return resolved


def load_resolved_keys(endpoint: Endpoint, now: datetime) -> list[SigningKey]:
    """Load an endpoint's valid signing keys, and look up any that are references. Raise CredentialError."""
    keys = load_keys(endpoint, now)
    if not any(isinstance(each.key, ReferencedKey) for each in keys):
        return keys
    config = load_configs(conf.current().DATABASE, [endpoint.pk]).get(endpoint.pk)
    if config is None or config.secret_scope is None:  # The endpoint was changed concurrently.
        return load_keys(endpoint, now)
    resolver = Resolver(config.secret_scope, config.url, monotonic() + TIMEOUT_SECONDS)
    return [key.signing for key in _resolve_active_keys(config, resolver, now.timestamp())]


def resolve_login(login: Login, resolver: Resolver) -> Login:
    """Return a broker login with its password resolved. Raise CredentialError."""
    return replace(login, password=resolver.resolve(login.password, "password"))


def _substitute(config: EndpointConfig, resolver: Resolver, now: float) -> EndpointConfig:
    client = config.oauth
    if client is not None:
        secret = replace(resolver, url=client.token_url).resolve(client.client_secret, "client_secret")
        client = replace(client, client_secret=secret)
    secret_headers = {value: resolver.resolve(value, "header") for value in config.secret_values}
    return replace(
        config,
        keys=tuple(_resolve_active_keys(config, resolver, now)),
        headers=tuple((name, secret_headers.get(value, value)) for name, value in config.headers),
        secret_values=tuple(secret_headers.values()),
        oauth=client,
        login=resolve_login(config.login, resolver),
        secret_scope=None,
    )


def _resolve_active_keys(config: EndpointConfig, resolver: Resolver, now: float) -> Iterator[Key]:
    """Resolve the signing keys that have not expired.

    After a rotation, the old key stays valid for a while. If the old key's secret is missing or invalid, that
    key is skipped, so that rotating the secret repairs the endpoint. If the secret store is unavailable,
    CredentialError is raised even for an old key.
    """
    for key in config.keys:
        if key.until <= now:
            continue
        try:
            yield Key(resolver.resolve_key(key.signing), key.until)
        except CredentialError as error:
            if key.until == math.inf or error.detail in OUTAGE_ERRORS:
                raise
