"""Build network options from the settings, and validate endpoint URLs at registration."""

import logging
from ipaddress import ip_address
from urllib.parse import urlsplit

from django.conf import settings as django_settings

from ..conf import Settings, current, deny_patterns
from ..core.addresses.ports import prepend_ports
from ..core.addresses.ssrf import Refused, Rules, Target
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from ..exceptions import InvalidRequest
from ..net.guard import ResolutionError, check_registration, validate_url
from ..net.request import NetOptions
from .broker import parse_path_and_query
from .kinds import get_broker, get_broker_options

logger = logging.getLogger("webhooks_app.destinations")

_LOOPBACK = ("127.0.0.0/8", "::1/128")
_LOCALHOST = dict.fromkeys(("localhost", "*.localhost"), ("127.0.0.1", "::1"))

_DNS_ERROR_MESSAGES = {
    "dns_timeout": translatable("the DNS lookup for the host name timed out; try again"),
    "temporary": translatable("the host name cannot be resolved at the moment; try again"),
}

# The messages of these SSRF rules would reveal details of the internal network to customers.
_CONFIDENTIAL_RULES = frozenset({"R8", "R9", "R10", "R11", "R12"})
_NOT_PUBLIC = translatable(
    "the host name does not resolve to an allowed public address; check its DNS records"
)


def get_net_options() -> NetOptions:
    """Return the options for outgoing requests.

    Plain HTTP, loopback addresses and static hosts also require development mode, so that a copied
    development setting cannot weaken a production system.
    """
    settings = current()
    hosts = {**(_LOCALHOST if settings.DEV_RECEIVERS else {}), **settings.STATIC_HOSTS}
    return NetOptions(
        rules=_build_rules(settings),
        static_hosts=tuple(sorted(hosts.items())) if settings.allows_insecure_urls else (),
        ca_bundle=settings.CA_BUNDLE,
        per_host=settings.MAX_SENDER_THREADS,
        transport=settings.TRANSPORT,
        proxy=settings.PROXY_URL,
    )


def check_endpoint_url(url: object, *, by_customer: bool = False) -> Target:
    """Validate a URL when an endpoint is created or changed. Each new connection repeats the check.

    This function waits for DNS, so call it outside of transactions.

    Args:
        by_customer: The caller is a tenant or a partner, who must not learn about the internal network. Use
            the same message for internal and nonexistent host names, and do not mention settings. The actual
            reason is logged. With DEBUG, the caller is the developer, and gets the actual reason.

    Raises:
        InvalidRequest: For the `url` field. The message can name a setting but never an IP address.
    """
    if not isinstance(url, str):
        raise InvalidRequest([("url", "must be a string")])
    broker, options = get_broker(url), get_url_options(url)
    try:
        if broker is not None:
            broker.check(*parse_path_and_query(validate_url(url, options), broker.options))
        return check_registration(url, options)
    except InvalidValue as error:
        raise InvalidRequest([(error.path, error.message)]) from None
    except Refused as error:
        seed_host = error.seed_host
        hint = _format_setting_hint(error.setting) or _suggest_localhost(url, error)
        reason = f"{error.message}{hint}" if hint else error.message
        customer_message = (
            _NOT_PUBLIC
            if error.rule in _CONFIDENTIAL_RULES
            else _format_customer_message(error, is_http=broker is None)
        )
    except ResolutionError as error:
        seed_host = error.seed_host
        reason = _DNS_ERROR_MESSAGES.get(error.detail, "the host name does not resolve")
        customer_message = reason if error.detail in _DNS_ERROR_MESSAGES else _NOT_PUBLIC
    if by_customer and not django_settings.DEBUG:
        if customer_message != reason:
            # Log only the validated host name, because the path can contain secrets.
            host = seed_host or urlsplit(url).hostname
            logger.info("Rejected a customer's URL with the host %s: %s", host, reason)
        reason = customer_message
    if seed_host:
        reason = translatable("{reason} ({host})", reason=reason, host=seed_host)
    raise InvalidRequest([("url", reason)])


def _format_setting_hint(setting: str) -> str:
    if setting == "DEV_RECEIVERS":
        return (
            f"; enable {setting} to allow receivers on this machine" if current().allows_insecure_urls else ""
        )
    return f"; see the {setting} setting" if setting else ""


def _suggest_localhost(url: str, error: Refused) -> str:
    """Return a hint for a loopback address, if DEV_RECEIVERS allows the same receiver by name."""
    settings = current()
    if error.rule != "R5" or not (settings.allows_insecure_urls and settings.DEV_RECEIVERS):
        return ""
    try:
        is_loopback = ip_address(urlsplit(url).hostname or "").is_loopback
    except ValueError:
        return ""
    return "; use localhost for a receiver on this machine" if is_loopback else ""


def _format_customer_message(error: Refused, *, is_http: bool) -> str:
    """Return the message for a customer. It never names a setting, which a customer cannot change."""
    if error.setting == "DEV_RECEIVERS" and not is_http:
        return translatable("{reason}; enter a public address", reason=error.message)
    if error.setting == "DEV_RECEIVERS":
        return translatable(
            "{reason}; enter a public HTTPS URL, or use a tunnel to reach your own computer",
            reason=error.message,
        )
    return (
        translatable("{reason}; contact the administrator", reason=error.message)
        if error.setting
        else error.message
    )


def get_url_options(url: str) -> NetOptions:
    """Return the network options for a URL. The allowed ports depend on its destination type."""
    broker = get_broker(url)
    return get_net_options() if broker is None else get_broker_options(broker, get_net_options())


def parse_stored_url(url: str) -> Target | None:
    """Return a stored URL's target with its host and port normalized, or None if the URL is not allowed."""
    try:
        return validate_url(url, get_url_options(url))
    except Refused:
        return None


def _build_rules(settings: Settings) -> Rules:
    allows_local_receivers = settings.allows_insecure_urls and settings.DEV_RECEIVERS
    allows_http = allows_local_receivers or (settings.allows_insecure_urls and not settings.REQUIRE_HTTPS)
    ports = prepend_ports((443, 80) if allows_http else (443,), settings.EXTRA_PORTS)
    return Rules(
        schemes=("https", "http") if allows_http else ("https",),
        ports=range(1, 65_536) if allows_local_receivers else ports,
        allow_networks=(*settings.ALLOW_NETWORKS, *(_LOOPBACK if allows_local_receivers else ())),
        allow_hosts=settings.ALLOW_HOSTS,
        deny_networks=settings.DENY_NETWORKS
        if settings.allows_insecure_urls
        else (*settings.DENY_NETWORKS, *_LOOPBACK),
        deny_hosts=deny_patterns(settings),
        nat64_prefixes=settings.NAT64_PREFIXES,
    )
