"""SSRF protection: resolve host names and validate their addresses.

Addresses are validated for each new connection, and only a validated address is used. The check that runs
when an endpoint is registered only gives the user early feedback, because DNS records can change afterward.
A connection is reused without another check, for up to `NetOptions.conn_max_age`. No transport follows
redirects. `resolver` makes the DNS queries.

The rule numbers, such as R12, are listed in docs/reference/settings.md. A target's `seeds` are the hosts that
its URL lists. Only a broker URL can list more than one host.
"""

import socket
from collections.abc import Iterable
from concurrent.futures import Future
from functools import lru_cache
from ipaddress import ip_address
from time import monotonic

from ..core.addresses.ssrf import (
    Refused,
    Target,
    check_addresses,
    check_name,
    get_host_rules,
    is_allowlisted,
    parse_url,
)
from .local_faults import open_datagram_socket
from .request import NetOptions, StaticHosts
from .resolver import LookupResult as LookupResult
from .resolver import ResolutionError as ResolutionError
from .resolver import look_up, start_query


def validate_url(url: str, options: NetOptions) -> Target:
    """Validate a URL's syntax, port and host name. Raises Refused.

    Names in `static_hosts` are exempt from the host name rules.
    """
    target = parse_url(url, options.rules)
    for seed in target.seeds:
        if get_static_addresses(seed.host, options.static_hosts) is None:
            check_name(seed.host, options.rules)
    return target


def check_registration(url: str, options: NetOptions) -> Target:
    """Validate a URL and its current addresses when an endpoint is created or changed.

    The DNS lookups for all hosts in the URL must finish within one `dns_timeout`.

    Raises Refused if the SSRF rules block the URL, or ResolutionError if a host name does not resolve.
    """
    target = validate_url(url, options)
    seconds_left = options.dns_timeout
    deadline = monotonic() + seconds_left
    for seed in target.seeds:
        try:
            resolve_and_validate(seed.host, options, timeout=seconds_left)
        except (Refused, ResolutionError) as error:
            error.seed_host = seed.host if target.other_hosts else ""
            raise
        seconds_left = max(0.0, deadline - monotonic())
    return target


def resolve_and_validate(host: str, options: NetOptions, *, timeout: float) -> list[str]:
    """Resolve a host name once and return its validated addresses.

    The lookup is limited by both `timeout` (seconds) and `options.dns_timeout`. Raises ResolutionError, or
    Refused if any address is blocked.
    """
    resolved_addresses = resolve(
        host, timeout=min(timeout, options.dns_timeout), static_hosts=options.static_hosts
    )
    return _validate_addresses(host, resolved_addresses, options)


def start_lookup(host: str, options: NetOptions) -> Future[LookupResult]:
    """Start a DNS lookup. Pass its result to `validate_lookup()`. Raises OutOfResources.

    Call `resolver.use_known_addresses()` if the lookup has not finished after SLOW_LOOKUP_SECONDS.
    """
    addresses = get_static_addresses(host, options.static_hosts)
    if addresses is None:
        return start_query(host)
    finished_lookup: Future[LookupResult] = Future()
    finished_lookup.set_result(LookupResult(addresses))
    return finished_lookup


def validate_lookup(host: str, lookup_result: LookupResult, options: NetOptions) -> list[str]:
    """Return the validated addresses of a lookup. Raises ResolutionError, Refused or OutOfResources."""
    if lookup_result.failure or not lookup_result.addresses:
        if lookup_result.failure:
            # Raise OutOfResources if the cause is a lack of file descriptors.
            open_datagram_socket().close()
        raise ResolutionError(lookup_result.failure or "no_address")
    return _validate_addresses(host, lookup_result.addresses, options)


def _validate_addresses(host: str, resolved_addresses: Iterable[str], options: NetOptions) -> list[str]:
    rules = get_host_rules(host, options.rules)
    addresses = check_addresses(resolved_addresses, rules)
    for address in addresses:
        # A host in ALLOW_HOSTS can resolve to private addresses. However, an address of this machine is
        # allowed only if it is in ALLOW_NETWORKS.
        if is_local_address(address) and not is_allowlisted(address, options.rules):
            message = "the host name resolves to an address of the server that sends the webhooks"
            raise Refused("R12", message, setting="ALLOW_NETWORKS")
    return addresses


def is_local_address(address: str) -> bool:
    """Return whether an address belongs to this machine.

    The kernel chooses the destination address as the source address only if the destination is local.
    Connecting a datagram socket reveals the source address without sending a packet.
    """
    family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
    try:
        with open_datagram_socket(family) as probe:
            probe.connect((address, 9))
            return ip_address(probe.getsockname()[0]) == ip_address(address)
    except OSError:
        return False


def resolve(host: str, *, timeout: float, static_hosts: StaticHosts = ()) -> tuple[str, ...]:
    """Return the A and AAAA addresses of `host` without validating them.

    Raises ResolutionError if the lookup fails or takes more than `timeout` seconds.
    """
    addresses = get_static_addresses(host, static_hosts)
    if addresses is None:
        addresses = look_up(host, timeout)
    if not addresses:
        raise ResolutionError("no_address")
    return addresses


@lru_cache(maxsize=1024)
def get_static_addresses(host: str, static_hosts: StaticHosts) -> tuple[str, ...] | None:
    """Return the addresses that `static_hosts` lists for a lowercase host name, or None.

    An exact entry is preferred. Otherwise, the longest matching `*.suffix` entry is used.
    """
    table = {name.lower(): addresses for name, addresses in static_hosts}
    if host in table:
        return table[host]
    labels = host.split(".")
    suffixes = (f"*.{'.'.join(labels[index:])}" for index in range(1, len(labels)))
    return next((table[suffix] for suffix in suffixes if suffix in table), None)
