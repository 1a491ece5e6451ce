"""SSRF protection: pure functions that decide whether a URL and its IP addresses are allowed.

`check_url()` validates the syntax and host name. `check_addresses()` validates the DNS results. URLs that RFC
3986 parsers could interpret differently are rejected instead of corrected, and the request URL is rebuilt
from the validated parts.

Each error names the rule that was violated:

    R1   scheme                       R7   URL or host length
    R2   characters                   R8   IPv4 address, or no valid address
    R3   credentials or fragment      R9   IPv4-mapped IPv6 address
    R4   port                         R10  IPv6 address
    R5   host syntax or IP literal    R11  IPv6 zone ID
    R6   local or reserved name       R12  denied host
"""

import re
import unicodedata
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from urllib.parse import quote

from ..text.texts import translatable
from .ssrf_ranges import (
    BLOCKED_V4,
    BLOCKED_V6,
    GLOBAL_V6,
    ISATAP,
    METADATA,
    NAT64,
    PRIVATE,
    RESERVED_NAMES,
    Row,
)

Network = IPv4Network | IPv6Network
Address = IPv4Address | IPv6Address
# A violation of these rules has the error code "ssrf_blocked". The other rules default to "invalid_url".
_SSRF_RULES = frozenset({"R6", "R8", "R9", "R10", "R11", "R12"})


class Refused(Exception):
    """A URL or IP address is not allowed.

    This is not an OSError, so that HTTP libraries do not catch or wrap it.

    Attributes:
        rule: The violated rule, "R1" to "R12".
        message: An explanation for the endpoint's owner.
        code: The attempt's error code, "ssrf_blocked" or "invalid_url".
        setting: The setting that could allow the URL, or "" if there is none.
        seed_host: The host whose address is blocked, if the URL lists several hosts of a broker cluster.
    """

    seed_host = ""

    def __init__(self, rule: str, message: str, *, code: str | None = None, setting: str = "") -> None:
        super().__init__(rule, message)
        self.rule = rule
        self.message = message
        self.setting = setting
        self.code = code or ("ssrf_blocked" if rule in _SSRF_RULES else "invalid_url")

    def __str__(self) -> str:
        return f"{self.rule}: {self.message}"


@dataclass(frozen=True, slots=True)
class Rules:
    """The configured allow and deny lists. Networks use CIDR notation, and invalid ones raise ValueError.

    A host is an exact name, or ".example.com" for a domain and its subdomains. Hosts in `allow_hosts` may be
    reserved names and may resolve to private addresses. Only /96 entries of `nat64_prefixes` are used,
    because the embedded IPv4 address is ambiguous for other lengths.
    """

    schemes: tuple[str, ...] = ("https",)
    ports: tuple[int, ...] | range = (443,)
    allow_networks: tuple[str, ...] = ()
    allow_hosts: tuple[str, ...] = ()
    deny_networks: tuple[str, ...] = ()
    deny_hosts: tuple[str, ...] = ()
    nat64_prefixes: tuple[str, ...] = ()
    default_ports: tuple[tuple[str, int], ...] = (("https", 443), ("http", 80))
    # The URL of a broker cluster can list several hosts, separated by commas.
    max_hosts: int = 1

    def __post_init__(self) -> None:
        parse_networks(self)


@dataclass(frozen=True, slots=True)
class Networks:
    """The parsed networks of a `Rules` object."""

    allow: tuple[Network, ...]
    deny: tuple[Network, ...]
    nat64: tuple[Network, ...]


@lru_cache(maxsize=64)
def parse_networks(rules: Rules) -> Networks:
    """Parse and cache the networks in `rules`. Raise ValueError for an invalid network."""
    nat64 = (ip_network(text) for text in rules.nat64_prefixes)
    return Networks(
        allow=tuple(map(_parse_network, rules.allow_networks)),
        deny=tuple(map(_parse_network, rules.deny_networks)),
        nat64=tuple(net for net in nat64 if net.version == 6 and net.prefixlen == 96),
    )


def _parse_network(text: str) -> Network:
    """Parse CIDR notation, converting an IPv4-mapped network to the equivalent IPv4 network."""
    network = ip_network(text)
    mapped = network.network_address.ipv4_mapped if isinstance(network, IPv6Network) else None
    return IPv4Network((mapped, network.prefixlen - 96)) if mapped and network.prefixlen >= 96 else network


MAX_URL_LENGTH = 2048
MAX_HOST_LENGTH = 253
CREDENTIALS_IN_URL = translatable(
    "the URL must not contain a username or password; for Basic authentication, add an Authorization header "
    'with the value "Basic", a space, and username:password encoded in Base64'
)
_DEFAULT_PORTS = {"http": 80, "https": 443}  # Omitted from rebuilt URLs.
_FORBIDDEN_CHARACTER = re.compile(r"[\x00-\x1f\x7f\\]|[^\x00-\x7f]|\A | \Z")
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.\-]*)://(?=[^/])")
_ORIGIN = re.compile(r"([A-Za-z][A-Za-z0-9+.\-]*)://[^/?#]*")
_END_OF_AUTHORITY = re.compile(r"[/?]")
_PORT = re.compile(r"[1-9][0-9]{0,4}")
_PATH = re.compile(
    r"(?:/(?:[A-Za-z0-9\-._~!$&'()*+,;=:@/]|%[0-9A-Fa-f]{2})*)?"
    r"(?:\?(?:[A-Za-z0-9\-._~!$&'()*+,;=:@/?\[\]]|%[0-9A-Fa-f]{2})*)?"
)
_ENCODED_CONTROL = re.compile(r"%(?:[01][0-9A-Fa-f]|7[Ff])")
_NOT_IN_HOST = re.compile(r"[^a-z0-9.-]")
_DNS_LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_IP_LITERAL = re.compile(r"\[.*|(?:.*\.)?(?:[0-9]+|0x[0-9a-f]*)\.?")


@dataclass(frozen=True, slots=True)
class Target:
    """A validated URL. The scheme and host are lowercase. `path` includes the query and is unchanged."""

    scheme: str
    host: str
    port: int
    path: str
    # The hosts and ports after the first, in a URL such as `nats://a.example.com,b.example.com:4223/orders`.
    other_hosts: tuple[tuple[str, int], ...] = ()

    @property
    def seeds(self) -> tuple[Target, ...]:
        """One target for each host in the URL. A broker client uses these seed hosts to reach a cluster."""
        if not self.other_hosts:
            return (self,)
        hosts = ((self.host, self.port), *self.other_hosts)
        return tuple(Target(self.scheme, host, port, self.path) for host, port in hosts)

    @property
    def host_names(self) -> str:
        """The names of all hosts, separated by commas."""
        return ",".join(seed.host for seed in self.seeds)

    @property
    def origins(self) -> frozenset[tuple[str, str, int]]:
        """The origins of all hosts."""
        return frozenset(seed.origin for seed in self.seeds)

    @property
    def origin(self) -> tuple[str, str, int]:
        """The scheme, host and port (RFC 6454)."""
        return self.scheme, self.host, self.port

    @property
    def url(self) -> str:
        """The URL rebuilt from its parts, without a default port."""
        port = "" if self.port == _DEFAULT_PORTS.get(self.scheme) else f":{self.port}"
        other_hosts = "".join(f",{host}:{number}" for host, number in self.other_hosts)
        return f"{self.scheme}://{self.host}{port}{other_hosts}{self.path}"


def check_url(url: str, rules: Rules) -> Target:
    """Validate the syntax and host name of a URL. Raise Refused if it is not allowed."""
    target = parse_url(url, rules)
    for seed in target.seeds:
        check_name(seed.host, rules)
    return target


def parse_url(url: str, rules: Rules) -> Target:
    """Parse a URL without applying `check_name()`. Raise Refused if its syntax or port is not allowed."""
    if len(url) > MAX_URL_LENGTH:
        raise Refused("R7", translatable("the URL is longer than {limit} characters", limit=MAX_URL_LENGTH))
    if invalid := _FORBIDDEN_CHARACTER.search(url):
        raise Refused("R2", _explain_character(url, invalid.start()))
    scheme, rest = _split_scheme(url, rules)
    if "#" in rest:
        raise Refused("R3", translatable("the URL must not have a fragment; remove it, or write # as %23"))
    authority = _END_OF_AUTHORITY.split(rest, maxsplit=1)[0]
    if "@" in authority:
        raise Refused("R3", _explain_credentials(scheme))
    path = rest[len(authority) :]
    if rules.max_hosts > 1 and "," in authority:
        (host, port), *other_hosts = _split_hosts(authority.lower(), scheme, rules)
        return Target(scheme, host, port, _validate_path(path), tuple(other_hosts))
    host, port = _split_authority(authority.lower(), scheme, rules)
    return Target(scheme, host, port, _validate_path(path))


def split_seed_urls(url: str) -> list[str]:
    """Return one URL for each host of a stored URL, because `urlsplit()` cannot parse a list of hosts."""
    origin = _ORIGIN.match(url)
    if origin is None:
        return [url]
    scheme, _, hosts = origin[0].partition("://")
    return [f"{scheme}://{host}{url[origin.end() :]}" for host in hosts.split(",")]


def _split_hosts(authority: str, scheme: str, rules: Rules) -> list[tuple[str, int]]:
    """Return the distinct hosts and ports of a comma-separated list."""
    entries = authority.split(",")
    if len(entries) > rules.max_hosts:
        raise Refused("R7", translatable("the URL lists more than {limit} hosts", limit=rules.max_hosts))
    if not all(entries) or " " in authority or authority.endswith(":"):
        example = f"{scheme}://a.example.com,b.example.com"
        message = translatable(
            "the list of hosts is invalid; write the scheme once, "
            "and separate the hosts with single commas and no spaces, as in {example}",
            example=example,
        )
        raise Refused("R5", message)
    return list(dict.fromkeys(_split_authority(entry, scheme, rules) for entry in entries))


def _explain_credentials(scheme: str) -> str:
    if scheme in _DEFAULT_PORTS:
        return CREDENTIALS_IN_URL
    return translatable(
        "the URL must not contain a username or password; set them in the login field instead"
    )


def _explain_character(url: str, index: int) -> str:
    """Return a message that names the invalid character at `index` and explains how to correct it."""
    character = url[index]
    origin = _ORIGIN.match(url)
    if origin is not None and index >= origin.end():
        return _explain_path_character(character)
    if origin is not None and "@" in origin[0] and character != "\\":
        return _explain_credentials(origin[1].lower())
    name = _describe_character(character)
    if origin is not None and character.isalnum():
        return translatable(
            "the host name contains {character}; write it in its punycode form (xn--…)", character=name
        )
    return translatable("the URL contains {character}; remove it", character=name)


def _explain_path_character(character: str) -> str:
    name = _describe_character(character)
    if not character.isprintable():
        return translatable("the URL contains {character}; remove it", character=name)
    encoded = quote(character, safe="")
    return translatable(
        "the URL contains {character}; percent-encode it as {encoded}", character=name, encoded=encoded
    )


def _describe_character(character: str) -> str:
    if character.isprintable() and character != " ":
        return f'"{character}"'
    return f"U+{ord(character):04X} {unicodedata.name(character, '')}".rstrip()


def _split_scheme(url: str, rules: Rules) -> tuple[str, str]:
    match = _SCHEME.match(url)
    if match is None or match[1].lower() not in rules.schemes:
        message = translatable(
            "the URL must start with {schemes} and a host",
            schemes=" or ".join(f"{each}://" for each in rules.schemes),
        )
        # DEV_RECEIVERS could allow http, and DESTINATIONS could allow any other scheme. No setting allows a
        # URL without a scheme.
        setting = {"http": "DEV_RECEIVERS", "": ""}.get(match[1].lower() if match else "", "DESTINATIONS")
        # If these are a broker's rules, the broker is already enabled, and one of its schemes is the fix.
        is_broker = rules.schemes and "https" not in rules.schemes
        raise Refused("R1", message, setting="" if is_broker else setting)
    return match[1].lower(), url[match.end() :]


def _split_authority(authority: str, scheme: str, rules: Rules) -> tuple[str, int]:
    host, colon, port = authority.partition(":")
    _check_host(host)
    if colon and not _PORT.fullmatch(port):
        raise Refused("R4", translatable("the port must be a number from 1 to 65535"))
    number = int(port) if colon else dict(rules.default_ports).get(scheme, 0)
    if number not in rules.ports:
        raise Refused(
            "R4",
            translatable("port {number} is not allowed", number=str(number)),
            setting=_suggest_setting(host, "EXTRA_PORTS"),
        )
    return host, number


def _check_host(host: str) -> None:
    if len(host) > MAX_HOST_LENGTH:
        raise Refused(
            "R7", translatable("the host name is longer than {limit} characters", limit=MAX_HOST_LENGTH)
        )
    if _IP_LITERAL.fullmatch(host):
        raise Refused("R5", translatable("the host must be a name, not an IP address"), code="ssrf_blocked")
    if invalid := _NOT_IN_HOST.search(host):
        name = _describe_character(invalid[0])
        raise Refused(
            "R5",
            translatable("the host must be a DNS name, which cannot contain {character}", character=name),
        )
    labels = host.split(".")
    if not all(map(_DNS_LABEL.fullmatch, labels)) or not labels[-1][0].isalpha():
        raise Refused(
            "R5", translatable("the host must be a DNS name: labels of letters, digits and inner hyphens")
        )


def _validate_path(path: str) -> str:
    valid_prefix = _PATH.match(path)
    if invalid_rest := path[valid_prefix.end() if valid_prefix else 0 :]:
        raise Refused("R2", _explain_path_character(invalid_rest[0]))
    if control := _ENCODED_CONTROL.search(path):
        message = translatable(
            "the URL contains the encoded control character {code}; remove it", code=control[0]
        )
        raise Refused("R2", message)
    return path if path.startswith("/") else "/" + path


def check_name(host: str, rules: Rules) -> None:
    """Raise Refused if a lowercase host name is denied, local or reserved."""
    if _is_listed(host, rules.deny_hosts):
        raise Refused("R12", "the host is one of our own", setting="DENY_HOSTS")
    labels = host.split(".")
    if (len(labels) < 2 or labels[-1] in RESERVED_NAMES) and not _is_listed(host, rules.allow_hosts):
        setting = _suggest_setting(host, "ALLOW_HOSTS")
        raise Refused("R6", translatable("the host is a local or reserved name"), setting=setting)


def get_host_rules(host: str, rules: Rules) -> Rules:
    """Return the rules for a host's addresses. Hosts in `allow_hosts` may use private addresses."""
    if not _is_listed(host, rules.allow_hosts):
        return rules
    return replace(rules, allow_networks=(*rules.allow_networks, *PRIVATE))


def _suggest_setting(host: str, setting: str) -> str:
    """Return the setting that would allow `host`: DEV_RECEIVERS for localhost, otherwise `setting`."""
    return "DEV_RECEIVERS" if host.rpartition(".")[2] == "localhost" else setting


def _is_listed(host: str, entries: tuple[str, ...]) -> bool:
    """Return whether a host matches an entry. An entry that starts with a dot also matches subdomains."""
    for entry in entries:
        name = entry.lower().rstrip(".")
        if host == name.lstrip(".") or (name.startswith(".") and host.endswith(name)):
            return True
    return False


# The network address and the netmask of each blocked range, as integers, and the reason for blocking the
# range.
Table = tuple[tuple[int, int, str], ...]


def _build_table(rows: Iterable[Row]) -> Table:
    parsed = ((ip_network(text), reason) for text, reason in rows)
    return tuple((int(net.network_address), int(net.netmask), reason) for net, reason in parsed)


MAX_CONNECT_ADDRESSES = 4
# ALLOW_NETWORKS cannot override these reasons for blocking an address.
_METADATA_REASON, _DENIED_REASON = "cloud metadata", "denied by the operator"
_BLOCKED_V4_TABLE = _build_table(BLOCKED_V4)
_BLOCKED_V6_TABLE = _build_table(BLOCKED_V6)
_GLOBAL_V6 = IPv6Network(GLOBAL_V6)
_NAT64_NETWORKS = tuple(map(ip_network, NAT64))
_METADATA_ADDRESSES = frozenset(ip_address(text) for text, _ in METADATA)


def check_addresses(addresses: Iterable[str], rules: Rules) -> list[str]:
    """Validate all resolved addresses of a host, and return the first few to connect to.

    The result is in canonical form and alternates between IPv4 and IPv6 (RFC 8305, section 4). Raise Refused
    if any address is blocked or there are no addresses.
    """
    networks = parse_networks(rules)
    checked = list(dict.fromkeys(_parse_and_check_address(text, networks) for text in addresses))
    if not checked:
        raise Refused("R8", "the name has no address")
    return [str(address) for address in _interleave_families(checked)[:MAX_CONNECT_ADDRESSES]]


def is_allowlisted(address: str, rules: Rules) -> bool:
    """Return whether the address is in `allow_networks`.

    Such an address is allowed even if it belongs to this machine.
    """
    return _is_in_networks(ip_address(address), parse_networks(rules).allow)


def _parse_and_check_address(text: str, networks: Networks) -> Address:
    if "%" in text:
        raise Refused("R11", "the name resolves to an address with a zone ID")
    try:
        address = ip_address(text)
    except ValueError:
        raise Refused("R8", "the DNS result is not a valid IP address") from None
    if isinstance(address, IPv4Address):
        return _check_address(address, networks, "R8")
    mapped = address.ipv4_mapped
    return _check_address(mapped, networks, "R9") if mapped else _check_address(address, networks, "R10")


def _check_address(address: Address, networks: Networks, rule: str) -> Address:
    if reason := _find_block_reason(address, networks):
        setting = "" if reason in (_METADATA_REASON, _DENIED_REASON) else _suggest_address_setting(address)
        raise Refused(rule, f"the name resolves to a blocked address ({reason})", setting=setting)
    if _is_in_networks(address, networks.nat64):
        # A NAT64 gateway forwards to the IPv4 address in the low 32 bits, so that address must be allowed
        # too.
        _check_address(IPv4Address(int(address) & 0xFFFFFFFF), networks, rule)
    return address


def _suggest_address_setting(address: Address) -> str:
    """Return the setting for a blocked address. ALLOW_NETWORKS would not check an embedded IPv4 address."""
    # With a network's own NAT64 prefix, the last 64 bits usually contain only a public IPv4 address.
    interface_id = int(address) & 0xFFFFFFFFFFFFFFFF
    embeds_public_address = (
        address.version == 6
        and interface_id <= 0xFFFFFFFF
        and _find_in_table(interface_id, _BLOCKED_V4_TABLE) is None
    )
    is_nat64 = embeds_public_address or _is_in_networks(address, _NAT64_NETWORKS)
    return "NAT64_PREFIXES" if is_nat64 else "ALLOW_NETWORKS"


def _find_block_reason(address: Address, networks: Networks) -> str | None:
    if address in _METADATA_ADDRESSES:
        return _METADATA_REASON
    if _is_in_networks(address, networks.deny):
        return _DENIED_REASON
    if _is_in_networks(address, networks.nat64):
        return None  # The caller checks the embedded IPv4 address.
    if _is_in_networks(address, networks.allow):
        return _find_embedded_metadata(address)
    return (
        _find_in_table(int(address), _BLOCKED_V4_TABLE)
        if address.version == 4
        else _find_ipv6_block_reason(int(address))
    )


def _find_ipv6_block_reason(value: int) -> str | None:
    if IPv6Address(value) not in _GLOBAL_V6:
        return "not global unicast"
    return "ISATAP" if (value >> 32) & 0xFFFFFFFF in ISATAP else _find_in_table(value, _BLOCKED_V6_TABLE)


def _find_in_table(value: int, table: Table) -> str | None:
    return next((reason for network, mask, reason in table if value & mask == network), None)


def _find_embedded_metadata(address: Address) -> str | None:
    """Return a reason to block an IPv6 address that reaches cloud metadata through NAT64 or a tunnel."""
    embeds_metadata = address.version == 6 and any(
        IPv4Address(embedded) in _METADATA_ADDRESSES for embedded in _extract_ipv4_addresses(int(address))
    )
    return _METADATA_REASON if embeds_metadata else None


def _extract_ipv4_addresses(value: int) -> tuple[int, ...]:
    """Return the IPv4 addresses that an IPv6 address could embed.

    They are, in order: the low 32 bits, the inverted low 32 bits (Teredo, RFC 4380), the 6to4 address, and
    the address after a NAT64 /48 prefix (RFC 6052).
    """
    low = value & 0xFFFFFFFF
    six_to_four = (value >> 80) & 0xFFFFFFFF
    nat64_48 = ((value >> 64) & 0xFFFF) << 16 | (value >> 40) & 0xFFFF
    return low, low ^ 0xFFFFFFFF, six_to_four, nat64_48


def _is_in_networks(address: Address, networks: tuple[Network, ...]) -> bool:
    return any(address.version == network.version and address in network for network in networks)


def _interleave_families(addresses: list[Address]) -> list[Address]:
    """Alternate between IPv4 and IPv6 addresses, and keep the order within each family."""
    rank_by_version: dict[int, int] = {}
    ranked = []
    for index, address in enumerate(addresses):
        rank_by_version[address.version] = rank_by_version.get(address.version, -1) + 1
        ranked.append((rank_by_version[address.version], index, address))
    return [address for _, _, address in sorted(ranked, key=lambda row: row[:2])]
