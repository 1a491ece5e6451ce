"""Runs librdkafka's mock cluster with a control port, for `kafka`.

Each control connection sends one line with a command and its arguments, and receives one line in response.
"""

import ctypes
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib.metadata import files

# The C type of librdkafka's error codes.
_ERROR = ctypes.c_int


def load_library() -> ctypes.CDLL:
    """Load the librdkafka library that is bundled in the confluent-kafka wheel."""
    found = [each for each in files("confluent-kafka") or () if each.name.startswith("librdkafka")]
    mock = ctypes.CDLL(str(found[0].locate()))
    for name in ("rd_kafka_conf_new", "rd_kafka_new", "rd_kafka_mock_cluster_new"):
        getattr(mock, name).restype = ctypes.c_void_p
    mock.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
    return mock


class MockCluster:
    """Mock brokers, numbered from 1, on ports assigned by the operating system."""

    def __init__(self, brokers: int) -> None:
        self._mock, error_buffer = load_library(), ctypes.create_string_buffer(512)
        settings = ctypes.c_void_p(self._mock.rd_kafka_conf_new())
        client = ctypes.c_void_p(self._mock.rd_kafka_new(0, settings, error_buffer, len(error_buffer)))
        self._cluster = ctypes.c_void_p(self._mock.rd_kafka_mock_cluster_new(client, brokers))
        addresses = self._mock.rd_kafka_mock_cluster_bootstraps(self._cluster).decode().split(",")
        self._ports = [address.rpartition(":")[2] for address in addresses]
        for number, port in enumerate(self._ports, start=1):
            self.advertise(str(number), "localhost", port)

    def ports(self) -> str:
        """Return the port of each broker."""
        return " ".join(self._ports)

    def topic(self, name: str, partitions: str) -> None:
        """Create a topic."""
        self._mock.rd_kafka_mock_topic_create(self._cluster, name.encode(), int(partitions), 1)

    def topic_error(self, name: str, code: str) -> None:
        """Return an error for every metadata request about a topic. Error code 0 clears the error."""
        self._mock.rd_kafka_mock_topic_set_error(self._cluster, name.encode(), int(code))

    def errors(self, api: str, *codes: str) -> None:
        """Return these errors for the next requests of one type. Error code 0 means a normal response."""
        array = (_ERROR * len(codes))(*map(int, codes))
        count = ctypes.c_size_t(len(codes))
        self._mock.rd_kafka_mock_push_request_errors_array(
            self._cluster, ctypes.c_int16(int(api)), count, array
        )

    def clear_errors(self, api: str) -> None:
        """Discard the errors that are left for one type of request."""
        self._mock.rd_kafka_mock_clear_request_errors(self._cluster, ctypes.c_int16(int(api)))

    def advertise(self, broker: str, host: str, port: str) -> None:
        """Change the address that a broker advertises to clients."""
        self._mock.rd_kafka_mock_broker_set_host_port(self._cluster, int(broker), host.encode(), int(port))

    def leader(self, topic: str, partition: str, broker: str) -> None:
        """Change the leader of a partition. Broker -1 leaves it without a leader."""
        self._mock.rd_kafka_mock_partition_set_leader(
            self._cluster, topic.encode(), int(partition), int(broker)
        )

    def down(self, broker: str) -> None:
        """Close a broker's connections and stop listening. Its partitions do not get new leaders."""
        self._mock.rd_kafka_mock_broker_set_down(self._cluster, int(broker))

    def up(self, broker: str) -> None:
        """Start a stopped broker."""
        self._mock.rd_kafka_mock_broker_set_up(self._cluster, int(broker))


def main() -> None:
    """Serve until killed: `kafka_mock.py PORT BROKERS`."""
    cluster = MockCluster(int(sys.argv[2]))
    commands: dict[str, Callable[..., str | None]] = {
        "ports": cluster.ports,
        "topic": cluster.topic,
        "topic_error": cluster.topic_error,
        "errors": cluster.errors,
        "clear_errors": cluster.clear_errors,
        "advertise": cluster.advertise,
        "leader": cluster.leader,
        "down": cluster.down,
        "up": cluster.up,
    }
    with socket.create_server(("127.0.0.1", int(sys.argv[1]))) as listener:
        while True:
            connection, _ = listener.accept()
            # A client that has timed out must not stop the cluster.
            with suppress(ConnectionError), connection, connection.makefile("rw") as lines:
                if words := lines.readline().split():
                    print(commands[words[0]](*words[1:]) or "done", file=lines)


if __name__ == "__main__":
    main()
