"""Real broker clusters on loopback."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

import amqp
import nats
import redis

from scripts.servers.processes import free_port, wait_until
from scripts.services import Nats, RabbitMQ, Redis, Server
from tests.support.timeouts import TIMEOUT_SECONDS


def eventually(operation: Callable[[], Any], *errors: type[Exception]) -> Any:
    """Repeat an operation until it returns a true value instead of raising one of the errors."""
    result: Any = None

    def attempt() -> bool:
        nonlocal result
        try:
            result = operation()
        except errors as error:
            result = error
            return False
        return bool(result)

    assert wait_until(attempt, seconds=TIMEOUT_SECONDS, every=0.2), result
    return result


def hosts(nodes: Sequence[Server]) -> str:
    """Return the host list of a URL."""
    return ",".join(f"localhost:{node.port}" for node in nodes)


@contextmanager
def running(nodes: Sequence[Server]) -> Iterator[None]:
    """Start servers concurrently, and kill them afterward."""
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.close)
            stack.callback(node.kill)
        with ThreadPoolExecutor(len(nodes)) as executor:
            list(executor.map(lambda node: node.start(), nodes))
        yield


class NatsCluster:
    """Three NATS nodes."""

    def __init__(self) -> None:
        ports = [free_port() for _ in range(3)]
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in ports)
        cluster = 'cluster {{ name: shop, listen: "127.0.0.1:{}", routes: [{}] }}'
        self.nodes = [
            Nats(f"server_name: n{index}\n{cluster.format(port, routes)}") for index, port in enumerate(ports)
        ]

    def call(self, operation: Callable[[Any], Awaitable[Any]]) -> Any:
        """Call the JetStream API with a separate client, waiting for elections."""

        async def run() -> Any:
            async with await nats.connect([node.url for node in self.nodes if node.running]) as client:
                return await operation(client.jetstream(timeout=2))

        return eventually(lambda: asyncio.run(run()), nats.errors.Error)

    def create(self, name: str) -> Server:
        """Create a replicated stream and return its leader."""
        self.call(lambda js: js.add_stream(name=name, subjects=[name], num_replicas=3))
        leader = eventually(lambda: self.call(lambda js: js.stream_info(name)).cluster.leader)
        return self.nodes[int(leader[1:])]

    def read(self, name: str) -> list[bytes]:
        """Return the bodies in a stream."""

        async def read(js: Any) -> list[bytes]:
            last = (await js.stream_info(name)).state.last_seq
            return [(await js.get_msg(name, number)).data for number in range(1, last + 1)]

        return self.call(read)


class RedisNode(Redis):
    """A Redis server in cluster mode, with a user that has the documented permissions."""

    def __init__(self) -> None:
        commands = "+xadd +wait +asking +cluster|slots +xgroup +xreadgroup +xack +xpending +xinfo"
        super().__init__(user=["shop", "on", ">hunter2", "~*", *commands.split()])
        self.bus_port = free_port()

    def command(self) -> Sequence[str]:
        return [
            *super().command(),
            *("--cluster-enabled", "yes"),
            *("--cluster-port", str(self.bus_port)),
            *("--cluster-require-full-coverage", "no"),
            *("--repl-diskless-sync-delay", "0"),
        ]

    def call(self, *command: object) -> Any:
        """Run a command with a separate client."""
        with redis.Redis("127.0.0.1", self.port, decode_responses=True, protocol=2) as client:
            return client.execute_command(*command)

    def is_cluster_ready(self) -> bool:
        """Return whether the node knows the owner of every slot. Its state can be "ok" before that."""
        info = self.call("CLUSTER", "INFO")
        return "cluster_state:ok" in info and "cluster_slots_ok:16384" in info


class RedisCluster:
    """Three Redis primaries, and a replica of the first."""

    SLOTS_PER_NODE = 5_462

    def __init__(self) -> None:
        self.nodes = [RedisNode() for _ in range(4)]

    def join(self) -> None:
        """Form the cluster from the running nodes."""
        *primaries, replica = self.nodes
        for index, node in enumerate(primaries):
            first = index * self.SLOTS_PER_NODE
            node.call("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
            node.call("CLUSTER", "ADDSLOTSRANGE", first, min(first + self.SLOTS_PER_NODE, 16_384) - 1)
        for node in primaries:
            for other in self.nodes:
                node.call("CLUSTER", "MEET", "127.0.0.1", other.port, other.bus_port)
        primary_id = primaries[0].call("CLUSTER", "MYID")
        eventually(lambda: replica.call("CLUSTER", "REPLICATE", primary_id), redis.ResponseError)
        eventually(lambda: replica.call("INFO")["master_link_status"] == "up")
        eventually(lambda: all("slave" in node.call("CLUSTER", "NODES") for node in self.nodes))
        eventually(lambda: all(node.is_cluster_ready() for node in self.nodes))

    def detect_failures_quickly(self) -> None:
        """Shorten the node timeout. On a busy machine, this can also cause a failover of a healthy node."""
        for node in self.nodes:
            if node.running:
                node.call("CONFIG", "SET", "cluster-node-timeout", 2_000)

    def create(self, name: str) -> RedisNode:
        """Create a stream and return its primary."""
        node = self.nodes[self.nodes[0].call("CLUSTER", "KEYSLOT", name) // self.SLOTS_PER_NODE]
        node.call("XGROUP", "CREATE", name, "readers", "$", "MKSTREAM")
        return node

    def read(self, name: str) -> list[bytes]:
        """Return the bodies in a stream, using redis-py's cluster client."""
        with redis.RedisCluster("127.0.0.1", self.nodes[-1].port) as client:
            return [fields[b"data"] for _, fields in client.xrange(name)]


class RabbitNode(RabbitMQ):
    """A RabbitMQ node that shares its port mapper and cookie with the other nodes."""

    start_seconds = 180.0

    def prepare(self) -> None:
        super().prepare()
        cookie = self.folder / ".erlang.cookie"
        cookie.write_text(self.epmd.folder.name)
        cookie.chmod(0o600)
        self._change_owner(cookie)

    def environment(self) -> Mapping[str, str]:
        environment = dict(super().environment())
        environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] += " -kernel inet_dist_use_interface {127,0,0,1}"
        return environment

    def kill(self) -> None:
        Server.kill(self)  # The other nodes still need the port mapper.


class RabbitCluster:
    """Three RabbitMQ nodes. The first must be running before the others start."""

    def __init__(self) -> None:
        self.nodes = [RabbitNode() for _ in range(3)]
        members = {f"cluster_formation.classic_config.nodes.{node.port}": node.node for node in self.nodes}
        for node in self.nodes[1:]:
            node.epmd.close()
            node.epmd = self.nodes[0].epmd
            node.options = {"cluster_formation.peer_discovery_backend": "classic_config", **members}

    @contextmanager
    def channel(self) -> Iterator[Any]:
        """Yield a separate client's channel on the first running node."""
        port = next(node.port for node in self.nodes if node.running)
        with amqp.Connection(f"127.0.0.1:{port}", confirm_publish=True) as client:
            yield client.channel()

    def create(self, name: str, queue_type: str = "quorum") -> None:
        """Create a queue whose leader is the first node."""
        with self.channel() as channel:
            channel.queue_declare(
                name, durable=True, auto_delete=False, arguments={"x-queue-type": queue_type}
            )
