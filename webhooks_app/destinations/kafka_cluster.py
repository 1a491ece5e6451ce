"""Connections to the brokers of a Kafka cluster, with authentication and leader discovery.

Only the protocol classes of kafka-python are used. Its client would connect to any broker that the cluster
advertises, retry a wrong password indefinitely, and log the servers' responses.
"""

import math
import re
from collections.abc import Iterable, Mapping
from time import monotonic
from typing import Any, Final

from kafka.errors import KafkaError, LeaderNotAvailableError, for_code
from kafka.net.sasl import get_sasl_mechanism
from kafka.protocol.broker_version_data import BrokerVersionData
from kafka.protocol.metadata import ApiVersionsRequest, MetadataRequest
from kafka.protocol.sasl import SaslAuthenticateRequest, SaslHandshakeRequest

from ..core.ssrf import Refused, Target
from ..net.guard import validate_url
from ..net.sockets import Budget, TooMuchData
from ..net.streams import connect, is_quiet
from .broker import Place

CLIENT_ID: Final = "django-webhooks-app"
MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
# Parsing responses in Python is slow. The metadata for 1,000 partitions is about 50,000 bytes.
MAX_RESPONSE_BYTES: Final = 262_144
# The limit per thread. A malicious cluster could advertise a different broker for each event.
MAX_BROKERS: Final = 64
# The server chooses the iteration count. Kafka's default is 4,096.
MAX_SCRAM_ITERATIONS: Final = 100_000
_SCRAM_ITERATIONS: Final = re.compile(rb",i=([0-9]{1,9})")


class Connection:
    """An authenticated connection to one broker."""

    def __init__(self, place: Place, target: Target, budget: Budget, *, is_encrypted: bool) -> None:
        certificates = place.certificates
        self.stream = connect(target, budget, is_encrypted=is_encrypted, certificates=certificates)
        self._correlation_id = 0
        # A `monotonic()` time shortly before the broker requires reauthentication.
        self._session_expires_at = math.inf
        try:
            api_keys = self.call(ApiVersionsRequest(version=0)).api_keys
            versions = {each.api_key: (each.min_version, each.max_version) for each in api_keys}
            self._versions = BrokerVersionData(api_versions=versions)
            if place.login.username or place.login.password:
                self._authenticate(place)
        except BaseException:
            self.close()
            raise

    def is_quiet(self) -> bool:
        """Return whether the connection is open, has no unread data and is still authenticated."""
        return monotonic() < self._session_expires_at and is_quiet(self.stream)

    def close(self) -> None:
        """Close the connection immediately."""
        self.stream.close()

    def call(self, request: Any) -> Any:
        """Send a request and return the response. Raises KafkaError for an error response."""
        self.send(request)
        response = self.receive(request)
        if code := getattr(response, "error_code", 0):
            raise for_code(code)
        return response

    def send(self, request: Any) -> None:
        """Send a request with the latest API version that both sides support."""
        if request.API_VERSION is None:
            request.API_VERSION = self._versions.api_version(request)
        self._correlation_id += 1
        request.with_header(correlation_id=self._correlation_id, client_id=CLIENT_ID)
        self.stream.sendall(request.encode(framed=True, header=True))

    def receive(self, request: Any, *, max_bytes: int = MAX_RESPONSE_BYTES) -> Any:
        """Return the response to the last request. Raises TooMuchData if it exceeds `max_bytes`."""
        size = int.from_bytes(self._read(4), "big")
        if size > max_bytes:
            raise TooMuchData("the response is too large")
        response = request.header.get_response_class().decode(self._read(size), header=True)
        if response.header.correlation_id != self._correlation_id:
            raise KafkaError("the response has the wrong correlation ID")
        return response

    def _read(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            chunk = self.stream.recv(min(size - len(data), 65_536))
            if not chunk:
                raise ConnectionResetError("closed by the broker")
            data += chunk
        return bytes(data)

    def _authenticate(self, place: Place) -> None:
        name = place.options.get("sasl_mechanism", MECHANISMS[0])
        self.call(SaslHandshakeRequest(mechanism=name, version=1))
        login = {"sasl_plain_username": place.login.username, "sasl_plain_password": place.login.password}
        mechanism = get_sasl_mechanism(name)(sasl_mechanism=name, **login)
        while not mechanism.is_done():
            response = self.call(SaslAuthenticateRequest(auth_bytes=mechanism.auth_bytes()))
            iterations = _SCRAM_ITERATIONS.search(response.auth_bytes)
            if iterations and int(iterations[1]) > MAX_SCRAM_ITERATIONS:
                raise KafkaError("the broker requires too many SCRAM iterations")
            mechanism.receive(response.auth_bytes)
            if response.session_lifetime_ms:
                self._session_expires_at = monotonic() + 0.8 * response.session_lifetime_ms / 1000


class Cluster:
    """Connections to the brokers of one cluster, for one thread at a time."""

    def __init__(self, place: Place, *, is_encrypted: bool) -> None:
        self._place, self._is_encrypted = place, is_encrypted
        self._connections: dict[Target, Connection] = {}

    def is_quiet(self) -> bool:
        """Return whether all connections can be reused."""
        return all(each.is_quiet() for each in self._connections.values())

    def close(self) -> None:
        """Close all connections."""
        for each in self._connections.values():
            each.close()

    def __del__(self) -> None:
        """Close any remaining sockets. In a forked child, this does not affect the parent's connections."""
        self.close()

    def get_connection(self, target: Target, budget: Budget) -> Connection:
        """Get or open the connection to a broker."""
        connection = self._connections.get(target)
        if connection is None:
            if len(self._connections) >= MAX_BROKERS:
                raise KafkaError("too many brokers")
            connection = Connection(self._place, target, budget, is_encrypted=self._is_encrypted)
            self._connections[target] = connection
        connection.stream.budget, budget.peer = budget, connection.stream.peer
        return connection

    def fetch_leaders(
        self, topics: Iterable[str], budget: Budget
    ) -> dict[str, tuple[Target, ...] | type[KafkaError]]:
        """Return the partition leaders of each topic, or an error class if the topic is unavailable.

        The metadata is fetched for every batch, so leader changes need no cache invalidation.
        """
        requested = [MetadataRequest.MetadataRequestTopic(name=topic) for topic in topics]
        response = self.get_connection(_get_bootstrap_target(self._place), budget).call(
            MetadataRequest(topics=requested, allow_auto_topic_creation=False)
        )
        brokers = {each.node_id: each for each in response.brokers}
        return {each.name: self._get_leaders(each, brokers) for each in response.topics}

    def _get_leaders(self, topic: Any, brokers: Mapping[int, Any]) -> tuple[Target, ...] | type[KafkaError]:
        if topic.error_code:
            return for_code(topic.error_code)  # type: ignore[no-any-return]
        leaders = [each.leader_id for each in sorted(topic.partitions, key=lambda each: each.partition_index)]
        if not leaders or not brokers.keys() >= set(leaders):
            return LeaderNotAvailableError  # type: ignore[no-any-return]
        targets = {leader: self._validate_broker(brokers[leader]) for leader in set(leaders)}
        return tuple(targets[leader] for leader in leaders)

    def _validate_broker(self, broker: Any) -> Target:
        """Validate an advertised broker with the same rules as an endpoint URL. Raises Refused."""
        scheme = self._place.target.scheme
        try:
            return validate_url(f"{scheme}://{broker.host}:{broker.port}", self._place.net)
        except Refused as error:
            raise Refused(error.rule, error.message, code="ssrf_blocked") from None


def _get_bootstrap_target(place: Place) -> Target:
    """Return the bootstrap broker without the URL's path, so that it equals its advertised address."""
    return Target(place.target.scheme, place.target.host, place.target.port, "/")
