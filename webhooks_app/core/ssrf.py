"""May this URL, with these addresses, be contacted? Pure decisions.

    check_url        grammar and name rules      R1-R7, R12
    check_addresses  what a resolver answered    R8-R11

There is one strict grammar and no repair: whatever RFC 3986 parsers disagree about is refused, and
the URL that is requested is rebuilt from the parts checked here.
"""

import re
import unicodedata
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from urllib.parse import quote

from .ssrf_ranges import BLOCKED_V4, BLOCKED_V6, GLOBAL_V6, ISATAP, METADATA, PRIVATE, RESERVED_NAMES, Row
from .texts import say

Network = IPv4Network | IPv6Network
Address = IPv4Address | IPv6Address
_GUARD_RULES = frozenset({"R6", "R8", "R9", "R10", "R11", "R12"})


class Refused(Exception):
    """The guard says no. Not an OSError: HTTP libraries must neither swallow nor wrap it.

    `rule` is the id of the broken rule ("R1" … "R12"), `message` is fit for the endpoint's owner,
    `code` is the attempt's error code: "ssrf_blocked" or "invalid_url"; `setting` is the one that could
    admit the URL ("" for none).
    """

    def __init__(self, rule: str, message: str, *, code: str | None = None, setting: str = "") -> None:
        super().__init__(rule, message)
        self.rule = rule
        self.message = message
        self.setting = setting
        self.code = code or ("ssrf_blocked" if rule in _GUARD_RULES else "invalid_url")

    def __str__(self) -> str:
        return f"{self.rule}: {self.message}"


@dataclass(frozen=True, slots=True)
class Rules:
    """What the operator admits and refuses. Networks are CIDR texts; ValueError for a bad one.

    Hosts are exact names, or ".example.com" for a name and everything under it. Those of `allow_hosts` may
    be reserved names and have private addresses. Of `nat64_prefixes` only /96 ones count: under any other
    length the embedded address is ambiguous.
    """

    schemes: tuple[str, ...] = ("https",)
    ports: tuple[int, ...] | range = (443,)
    allow_networks: tuple[str, ...] = ()
    allow_hosts: tuple[str, ...] = ()
    deny_networks: tuple[str, ...] = ()
    deny_hosts: tuple[str, ...] = ()
    nat64_prefixes: tuple[str, ...] = ()
    default_ports: tuple[tuple[str, int], ...] = (("https", 443), ("http", 80))

    def __post_init__(self) -> None:
        networks_of(self)


@dataclass(frozen=True, slots=True)
class Networks:
    """The networks of `Rules`, parsed."""

    allow: tuple[Network, ...]
    deny: tuple[Network, ...]
    nat64: tuple[Network, ...]


@lru_cache(maxsize=64)
def networks_of(rules: Rules) -> Networks:
    """Parse the networks of the rules once. Raises ValueError for a text that is no network."""
    nat64 = (ip_network(text) for text in rules.nat64_prefixes)
    return Networks(
        allow=tuple(map(_network, rules.allow_networks)),
        deny=tuple(map(_network, rules.deny_networks)),
        nat64=tuple(net for net in nat64 if net.version == 6 and net.prefixlen == 96),
    )


def _network(text: str) -> Network:
    """Parse a CIDR text; a network of IPv4-mapped addresses becomes the IPv4 network it means."""
    network = ip_network(text)
    mapped = network.network_address.ipv4_mapped if isinstance(network, IPv6Network) else None
    return IPv4Network((mapped, network.prefixlen - 96)) if mapped and network.prefixlen >= 96 else network


MAX_URL = 2048
MAX_HOST = 253
CREDENTIALS_IN_URL = say(
    "the URL must not contain a username or password; for Basic authentication, add an Authorization header "
    'with the value "Basic", a space, and username:password encoded in Base64'
)
_DEFAULT_PORTS = {"http": 80, "https": 443}  # which a rebuilt URL leaves out
_NEVER = re.compile(r"[\x00-\x1f\x7f\\]|[^\x00-\x7f]|\A | \Z")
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
_LABEL = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_LITERAL = re.compile(r"\[.*|(?:.*\.)?(?:[0-9]+|0x[0-9a-f]*)\.?")


@dataclass(frozen=True, slots=True)
class Target:
    """An accepted URL in parts: lower-case scheme and host, path with its query exactly as given."""

    scheme: str
    host: str
    port: int
    path: str

    @property
    def origin(self) -> tuple[str, str, int]:
        """Whose server it is: scheme, host and port (RFC 6454)."""
        return self.scheme, self.host, self.port

    @property
    def url(self) -> str:
        """The URL rebuilt from its parts, without a default port."""
        port = "" if self.port == _DEFAULT_PORTS.get(self.scheme) else f":{self.port}"
        return f"{self.scheme}://{self.host}{port}{self.path}"


def check_url(url: str, rules: Rules) -> Target:
    """Apply rules R1-R7 and R12 to a URL as the customer typed it. Raises Refused."""
    target = parse_url(url, rules)
    check_name(target.host, rules)
    return target


def parse_url(url: str, rules: Rules) -> Target:
    """Apply the grammar and port rules (R1-R5, R7) but not the rules about names. Raises Refused."""
    if len(url) > MAX_URL:
        raise Refused("R7", say("the URL is longer than {most} characters", most=MAX_URL))
    if invalid := _NEVER.search(url):
        raise Refused("R2", _explain_character(url, invalid.start()))
    scheme, rest = _split_scheme(url, rules)
    if "#" in rest:
        raise Refused("R3", say("the URL must not have a fragment; remove it, or write # as %23"))
    authority = _END_OF_AUTHORITY.split(rest, maxsplit=1)[0]
    if "@" in authority:
        raise Refused("R3", _explain_credentials(scheme))
    host, port = _split_authority(authority.lower(), scheme, rules)
    return Target(scheme, host, port, _checked_path(rest[len(authority) :]))


def _explain_credentials(scheme: str) -> str:
    if scheme in _DEFAULT_PORTS:
        return CREDENTIALS_IN_URL
    return say("the URL must not contain a username or password; set them in the login field instead")


def _explain_character(url: str, index: int) -> str:
    """Return a message that names the invalid character at `index` and says how to correct it."""
    character = url[index]
    origin = _ORIGIN.match(url)
    if origin is not None and index >= origin.end():
        return _explain_path_character(character)
    if origin is not None and "@" in origin[0] and character != "\\":
        return _explain_credentials(origin[1].lower())
    name = _character_name(character)
    if origin is not None and character.isalnum():
        return say(
            "the host name contains {character}; write it in its punycode form (xn--…)", character=name
        )
    return say("the URL contains {character}; remove it", character=name)


def _explain_path_character(character: str) -> str:
    name = _character_name(character)
    if not character.isprintable():
        return say("the URL contains {character}; remove it", character=name)
    encoded = quote(character, safe="")
    return say(
        "the URL contains {character}; percent-encode it as {encoded}", character=name, encoded=encoded
    )


def _character_name(character: str) -> str:
    if character.isprintable() and character != " ":
        return f'"{character}"'
    return f"U+{ord(character):04X} {unicodedata.name(character, '')}".rstrip()


def _split_scheme(url: str, rules: Rules) -> tuple[str, str]:
    match = _SCHEME.match(url)
    if match is None or match[1].lower() not in rules.schemes:
        told = say(
            "the URL must start with {schemes} and a host",
            schemes=" or ".join(f"{each}://" for each in rules.schemes),
        )
        deciding = {"http": "DEV_RECEIVERS", "": ""}.get(match[1].lower() if match else "", "DESTINATIONS")
        raise Refused("R1", told, setting=deciding)
    return match[1].lower(), url[match.end() :]


def _split_authority(authority: str, scheme: str, rules: Rules) -> tuple[str, int]:
    host, colon, port = authority.partition(":")
    _check_host(host)
    if colon and not _PORT.fullmatch(port):
        raise Refused("R4", say("the port must be a number from 1 to 65535"))
    number = int(port) if colon else dict(rules.default_ports).get(scheme, 0)
    if number not in rules.ports:
        raise Refused(
            "R4",
            say("port {number} is not allowed", number=str(number)),
            setting=_unless_local(host, "EXTRA_PORTS"),
        )
    return host, number


def _check_host(host: str) -> None:
    if len(host) > MAX_HOST:
        raise Refused("R7", say("the host name is longer than {most} characters", most=MAX_HOST))
    if _LITERAL.fullmatch(host):
        raise Refused("R5", say("the host must be a name, not an IP address"), code="ssrf_blocked")
    if invalid := _NOT_IN_HOST.search(host):
        name = _character_name(invalid[0])
        raise Refused(
            "R5", say("the host must be a DNS name, which cannot contain {character}", character=name)
        )
    labels = host.split(".")
    if not all(map(_LABEL.fullmatch, labels)) or not labels[-1][0].isalpha():
        raise Refused("R5", say("the host must be a DNS name: labels of letters, digits and inner hyphens"))


def _checked_path(path: str) -> str:
    valid = _PATH.match(path)
    if rest := path[valid.end() if valid else 0 :]:
        raise Refused("R2", _explain_path_character(rest[0]))
    if control := _ENCODED_CONTROL.search(path):
        message = say("the URL contains the encoded control character {code}; remove it", code=control[0])
        raise Refused("R2", message)
    return path if path.startswith("/") else "/" + path


def check_name(host: str, rules: Rules) -> None:
    """Apply R6 and R12 to a lower-case host name. Raises Refused."""
    if _listed(host, rules.deny_hosts):
        raise Refused("R12", "the host is one of our own", setting="DENY_HOSTS")
    labels = host.split(".")
    if (len(labels) < 2 or labels[-1] in RESERVED_NAMES) and not _listed(host, rules.allow_hosts):
        setting = _unless_local(host, "ALLOW_HOSTS")
        raise Refused("R6", say("the host is a local or reserved name"), setting=setting)


def rules_for(host: str, rules: Rules) -> Rules:
    """Return the rules for the addresses of a name: those of `allow_hosts` may be private."""
    if not _listed(host, rules.allow_hosts):
        return rules
    return replace(rules, allow_networks=(*rules.allow_networks, *PRIVATE))


def _unless_local(host: str, setting: str) -> str:
    """Name the setting that admits this machine's own receivers all at once, if it is one."""
    return "DEV_RECEIVERS" if host.rpartition(".")[2] == "localhost" else setting


def _listed(host: str, entries: tuple[str, ...]) -> bool:
    for entry in entries:
        name = entry.lower().rstrip(".")
        if host == name.lstrip(".") or (name.startswith(".") and host.endswith(name)):
            return True
    return False


Table = tuple[tuple[int, int, str], ...]


def _table(rows: Iterable[Row]) -> Table:
    parsed = ((ip_network(text), why) for text, why in rows)
    return tuple((int(net.network_address), int(net.netmask), why) for net, why in parsed)


MAX_DIALLED = 4
# No ALLOW_NETWORKS admits these.
_METADATA_SAID, _DENIED = "cloud metadata", "denied by the operator"
_V4 = _table(BLOCKED_V4)
_V6 = _table(BLOCKED_V6)
_GLOBAL_V6 = IPv6Network(GLOBAL_V6)
_METADATA = frozenset(ip_address(text) for text, _ in METADATA)


def check_addresses(addresses: Iterable[str], rules: Rules) -> list[str]:
    """Check every address of a name; one bad answer refuses the name (R8-R11).

    Returns the canonical addresses that may be dialled, at most MAX_DIALLED, the two families taking
    turns (RFC 8305 4). Raises Refused, also when there is none.
    """
    networks = networks_of(rules)
    checked = list(dict.fromkeys(_checked(text, networks) for text in addresses))
    if not checked:
        raise Refused("R8", "the name has no address")
    return [str(address) for address in _in_turns(checked)[:MAX_DIALLED]]


def is_admitted(address: str, rules: Rules) -> bool:
    """True when `allow_networks` names the address: it may then even be one of our own."""
    return _within(ip_address(address), networks_of(rules).allow)


def _checked(text: str, networks: Networks) -> Address:
    if "%" in text:
        raise Refused("R11", "the name resolves to an address with a zone id")
    try:
        address = ip_address(text)
    except ValueError:
        raise Refused("R8", "the resolver's answer is not an address") from None
    if address.version == 4:
        return _decided(address, networks, "R8")
    mapped = address.ipv4_mapped
    return _decided(mapped, networks, "R9") if mapped else _decided(address, networks, "R10")


def _decided(address: Address, networks: Networks, rule: str) -> Address:
    if why := _why_refused(address, networks):
        setting = "" if why in (_METADATA_SAID, _DENIED) else "ALLOW_NETWORKS"
        raise Refused(rule, f"the name resolves to a refused address ({why})", setting=setting)
    if _within(address, networks.nat64):
        _decided(IPv4Address(int(address) & 0xFFFFFFFF), networks, rule)
    return address


def _why_refused(address: Address, networks: Networks) -> str | None:
    if address in _METADATA:
        return _METADATA_SAID
    if _within(address, networks.deny):
        return _DENIED
    if _within(address, networks.nat64):
        return None
    if _within(address, networks.allow):
        return _hidden_metadata(address)
    return _first(int(address), _V4) if address.version == 4 else _blocked_v6(int(address))


def _blocked_v6(value: int) -> str | None:
    if IPv6Address(value) not in _GLOBAL_V6:
        return "not global unicast"
    return "ISATAP" if (value >> 32) & 0xFFFFFFFF in ISATAP else _first(value, _V6)


def _first(value: int, table: Table) -> str | None:
    return next((why for network, mask, why in table if value & mask == network), None)


def _hidden_metadata(address: Address) -> str | None:
    """An allowed IPv6 network must not lead to a metadata address through a translator or tunnel."""
    hidden = address.version == 6 and any(IPv4Address(v) in _METADATA for v in _embedded(int(address)))
    return _METADATA_SAID if hidden else None


def _embedded(value: int) -> tuple[int, ...]:
    """Every place where IPv6 carries IPv4: low bits, Teredo client (RFC 4380), 6to4, RFC 6052 /48."""
    low = value & 0xFFFFFFFF
    six_to_four = (value >> 80) & 0xFFFFFFFF
    nat64_48 = ((value >> 64) & 0xFFFF) << 16 | (value >> 40) & 0xFFFF
    return low, low ^ 0xFFFFFFFF, six_to_four, nat64_48


def _within(address: Address, networks: tuple[Network, ...]) -> bool:
    return any(address.version == network.version and address in network for network in networks)


def _in_turns(addresses: list[Address]) -> list[Address]:
    rank: dict[int, int] = {}
    order = []
    for index, address in enumerate(addresses):
        rank[address.version] = rank.get(address.version, -1) + 1
        order.append((rank[address.version], index, address))
    return [address for _, _, address in sorted(order, key=lambda row: row[:2])]
