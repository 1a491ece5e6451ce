"""The settings as the network package wants them, and the early check of an endpoint's URL."""

import logging
from urllib.parse import urlsplit

from ..conf import Settings, current, deny_patterns
from ..core.faults import Fault
from ..core.ssrf import Refused, Rules, Target
from ..core.texts import say
from ..exceptions import InvalidRequest
from ..net.guard import ResolutionError, check_registration, target_of
from ..net.request import NetOptions
from .broker import query_of
from .kinds import broker_of, options_for

logger = logging.getLogger("webhooks_app.destinations")

_LOOPBACK = ("127.0.0.0/8", "::1/128")
_LOCALHOST = dict.fromkeys(("localhost", "*.localhost"), ("127.0.0.1", "::1"))

_UNRESOLVED = {
    "dns_timeout": say("the host name could not be looked up in time; try again"),
    "temporary": say("the host name cannot be looked up at the moment; try again"),
}

# What these rules refuse depends on our network and our names, which are nobody else's business.
_INTERNAL = frozenset({"R8", "R9", "R10", "R11", "R12"})
_NOT_PUBLIC = say(
    "the host name does not lead to a public address that may get webhooks; check its DNS records"
)


def net_options() -> NetOptions:
    """Return the options of every outgoing request.

    Plain HTTP, loopback and static hosts need DEBUG or TESTING, whatever else the settings say: a copied
    development setting must not open a production system.
    """
    settings = current()
    hosts = {**(_LOCALHOST if settings.DEV_RECEIVERS else {}), **settings.STATIC_HOSTS}
    return NetOptions(
        rules=_rules(settings),
        static_hosts=tuple(sorted(hosts.items())) if settings.relaxed else (),
        ca_bundle=settings.CA_BUNDLE,
        per_host=settings.MAX_SENDER_THREADS,
        transport=settings.TRANSPORT,
        proxy=settings.PROXY_URL,
    )


def check_endpoint_url(url: object, *, by_customer: bool = False) -> Target:
    """Check a URL when an endpoint is created or changed; every delivery checks again when it connects.

    Waits for DNS, so it belongs outside of transactions.

    Args:
        by_customer: say the same of internal names as of those that do not exist, and name no settings; the
            log has the reason.

    Raises:
        InvalidRequest: at `url`; the message names the setting that decides, never an address.
    """
    if not isinstance(url, str):
        raise InvalidRequest([("url", "must be text")])
    broker, options = broker_of(url), options_of_url(url)
    try:
        if broker is not None:
            broker.check(*query_of(target_of(url, options), broker.options))
        return check_registration(url, options)
    except Fault as fault:
        raise InvalidRequest([(fault.path, fault.message)]) from None
    except Refused as error:
        reason = f"{error.message}{_who_decides(error.setting)}"
        told = _NOT_PUBLIC if error.rule in _INTERNAL else _without_setting(error)
    except ResolutionError as error:
        reason = _UNRESOLVED.get(error.detail, "the host name does not resolve")
        told = reason if error.detail in _UNRESOLVED else _NOT_PUBLIC
    if by_customer:
        if told != reason:
            # The host has passed the grammar: it is printable. Paths may hold secrets.
            logger.info("a customer's URL at %s is refused: %s", urlsplit(url).hostname, reason)
        reason = told
    raise InvalidRequest([("url", reason)])


def _who_decides(setting: str) -> str:
    if setting == "DEV_RECEIVERS":
        return f"; {setting} admits receivers on this machine" if current().relaxed else ""
    return f"; the operator's setting {setting} decides" if setting else ""


def _without_setting(error: Refused) -> str:
    """Return what a customer is told; in development that is the developer."""
    if error.setting == "DEV_RECEIVERS":
        return f"{error.message}{_who_decides(error.setting)}"
    return say("{reason}; ask the operator", reason=error.message) if error.setting else error.message


def options_of_url(url: str) -> NetOptions:
    """Return the options for requests to a URL: each kind of broker has ports of its own."""
    broker = broker_of(url)
    return net_options() if broker is None else options_for(broker, net_options())


def known_target(url: str) -> Target | None:
    """Return where a stored URL leads, as it is dialled (case of the host, default port); None: nowhere."""
    try:
        return target_of(url, options_of_url(url))
    except Refused:
        return None


def _rules(settings: Settings) -> Rules:
    local = settings.relaxed and settings.DEV_RECEIVERS
    plain_http = local or (settings.relaxed and not settings.REQUIRE_HTTPS)
    ports = (443, *((80,) if plain_http else ()), *settings.EXTRA_PORTS)
    return Rules(
        schemes=("https", "http") if plain_http else ("https",),
        ports=range(1, 65_536) if local else ports,
        allow_networks=(*settings.ALLOW_NETWORKS, *(_LOOPBACK if local else ())),
        allow_hosts=settings.ALLOW_HOSTS,
        deny_networks=settings.DENY_NETWORKS if settings.relaxed else (*settings.DENY_NETWORKS, *_LOOPBACK),
        deny_hosts=deny_patterns(settings),
        nat64_prefixes=settings.NAT64_PREFIXES,
    )
