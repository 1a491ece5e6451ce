"""The registry of topic sources, by URL scheme.

Built-in sources are listed in KINDS. Custom sources are listed by dotted path in the TOPIC_SOURCES setting.
"""

from collections.abc import Mapping
from functools import lru_cache
from time import monotonic
from typing import Final

from ..conf import current
from ..core.addresses.ssrf import Refused
from ..core.secrets.references import SecretScope
from ..core.validation import InvalidValue
from ..destinations.broker import Place, parse_path_and_query
from ..destinations.config import Login, decrypt_authentication
from ..destinations.kinds import get_broker_options, instantiate_classes
from ..destinations.network import get_net_options
from ..destinations.references import resolve_login
from ..destinations.secret_resolver import Resolver
from ..models import TopicSubscription
from ..net.guard import ResolutionError, check_registration, validate_url
from .base import Source

# The timeout for looking up a password in the secret store. It is short because the worker must also connect
# and check the lag before its claim on the subscription expires.
RESOLVER_TIMEOUT_SECONDS: Final = 3.0
_PACKAGE: Final = "webhooks_app.topics"
KINDS: Final[Mapping[str, str]] = {
    "kafka": f"{_PACKAGE}.kafka.KafkaTopics",
    "nats": f"{_PACKAGE}.nats.JetStream",
    "rabbitmq": f"{_PACKAGE}.rabbitmq.RabbitMQQueues",
    "redis": f"{_PACKAGE}.redis_streams.RedisStreams",
}


def get_source(url: str) -> Source:
    """Return the source for a URL. Raises InvalidValue."""
    sources = load_sources(current().TOPIC_SOURCES)
    try:
        return sources[url.partition("://")[0].lower()]
    except KeyError:
        schemes = (
            " or ".join(f"{scheme}://" for scheme in sources)
            or "an enabled scheme, but TOPIC_SOURCES is empty"
        )
        raise InvalidValue("url", f"must start with {schemes}") from None


@lru_cache(maxsize=4)
def load_sources(names: tuple[str, ...]) -> Mapping[str, Source]:
    """Return the enabled sources by URL scheme."""
    return {scheme: source for source in instantiate_classes(names, KINDS) for scheme in source.broker.ports}


def check_topic(url: str, start: str) -> None:
    """Validate a topic URL and the addresses of its host. Waits for DNS. Raises InvalidValue."""
    source = get_source(url)
    options = get_broker_options(source.broker, get_net_options())
    try:
        source.check(*parse_path_and_query(validate_url(url, options), source.options), start)
        check_registration(url, options)
    except Refused as error:
        hint = f"; see the {error.setting} setting" if error.setting else ""
        message, seed_host = f"{error.message}{hint}", error.seed_host
    except ResolutionError as error:
        message, seed_host = "has a host name that cannot be resolved", error.seed_host
    else:
        return
    raise InvalidValue("url", f"{message} ({seed_host})" if seed_host else message)


def build_place(subscription: TopicSubscription, source: Source) -> Place:
    """Return a subscription's broker address and credentials.

    Raises InvalidValue, Refused, EncryptionError or CredentialError.
    """
    options = get_broker_options(source.broker, get_net_options())
    target = validate_url(subscription.url, options)
    path, query = parse_path_and_query(target, source.options)
    credentials = decrypt_authentication(subscription.public_id, subscription.authentication or {})
    # The platform owns every subscription, whichever tenant receives its events.
    scope = SecretScope(tenant_id=None, partner_id=None, environment=subscription.environment)
    resolver = Resolver(scope, subscription.url, monotonic() + RESOLVER_TIMEOUT_SECONDS)
    return Place(
        name=subscription.public_id,
        target=target,
        path=path,
        options=query,
        login=resolve_login(credentials.get("login") or Login(), resolver),
        certificates=credentials.get("certificates"),
        owner="platform",
        net=options,
    )
