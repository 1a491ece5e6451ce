"""A private Apache Kafka 4 broker. It needs Java and Kafka's jars, so its tests are optional."""

import os
import shutil
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

import trustme
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from scripts.servers.kafka import OptionalServerError, Tansu
from scripts.servers.processes import Server, ServerError, ask, free_port

USERNAME = "webhooks"
PASSWORD = "a-long-password"
CLUSTER_ID = "d2ViaG9va3MtY2x1c3Rlcg"
PROPERTIES = """
process.roles={roles}
node.id={node_id}
log.dirs=data
controller.quorum.voters=1@127.0.0.1:{controller_port}
controller.listener.names=CONTROLLER
listeners={listeners}
advertised.listeners={advertised_listeners}
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL

authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
ssl.keystore.type=PEM
ssl.keystore.location=broker.pem
ssl.truststore.type=PEM
ssl.truststore.location=authority.pem
ssl.principal.mapping.rules=RULE:.*CN=([^,]+).*/$1/
listener.name.ssl.ssl.client.auth=required
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
listener.name.sasl_ssl.plain.sasl.jaas.config={plain} required user_{username}="{password}";
listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config={scram} required;
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={scram} required;

offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=2097152
"""


class ApacheKafka(Server):
    """One broker in KRaft mode, from the folder of jars that TEST_KAFKA_LIBS names.

    Args:
        joins: The broker whose cluster this one joins. By default, the broker is its own controller.

    Attributes:
        port: A plaintext listener, whose clients have every permission.
        sasl_port: A TLS listener that requires a login. PLAIN accepts USERNAME and PASSWORD.
        mutual_tls_port: A TLS listener that requires a client certificate, whose common name is the user.
        authority: The issuer of the broker's and the clients' certificates.
    """

    name = "apache-kafka"
    start_seconds = 300.0
    stop_seconds = 60.0

    def __init__(self, *, joins: ApacheKafka | None = None) -> None:
        libs = os.environ.get("TEST_KAFKA_LIBS")
        if not libs:
            raise OptionalServerError("Apache Kafka (set TEST_KAFKA_LIBS to the folder of its jars)")
        self.libs = Path(libs).resolve()
        if not any(self.libs.glob("kafka-tools-*.jar")):
            raise ServerError(f"TEST_KAFKA_LIBS names {self.libs}, which has no kafka-tools jar")
        if shutil.which("java") is None:
            raise ServerError("Apache Kafka needs Java 17 or later on the PATH")
        super().__init__()
        self.account = None  # Other users may be unable to read the jars.
        self.sasl_port = free_port()
        self.mutual_tls_port = free_port()
        self.authority = trustme.CA()
        self.is_controller = joins is None
        self.node_id = 1 if self.is_controller else self.port
        self.controller_port: int = joins.controller_port if joins else free_port()

    def prepare(self) -> None:
        if (self.folder / "data").exists():
            return
        ports = {
            "PLAINTEXT": self.port,
            "SASL_SSL": self.sasl_port,
            "SSL": self.mutual_tls_port,
        }
        if self.is_controller:
            ports["CONTROLLER"] = self.controller_port
        properties = PROPERTIES.format(
            roles="broker,controller" if self.is_controller else "broker",
            node_id=self.node_id,
            controller_port=self.controller_port,
            listeners=",".join(f"{name}://127.0.0.1:{port}" for name, port in ports.items()),
            advertised_listeners=",".join(f"{name}://localhost:{port}" for name, port in ports.items()),
            plain="org.apache.kafka.common.security.plain.PlainLoginModule",
            scram="org.apache.kafka.common.security.scram.ScramLoginModule",
            username=USERNAME,
            password=PASSWORD,
        )
        (self.folder / "server.properties").write_text(properties)
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
        self._write_certificates()
        self.run_tool("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", "server.properties")

    def command(self) -> Sequence[str]:
        return self._build_command("kafka.Kafka", "server.properties")

    def ready(self) -> bool:
        return bool(ask(self.port, Tansu.GREETING))

    def run_tool(self, main_class: str, *arguments: str, stdin: bytes = b"") -> bytes:
        """Run one of Kafka's command-line tools, and return its standard output."""
        result = subprocess.run(
            self._build_command(main_class, *arguments),
            cwd=self.folder,
            input=stdin,
            capture_output=True,
            timeout=self.start_seconds,
            check=False,
        )
        if result.returncode:
            output = (result.stdout + result.stderr).decode(errors="replace")
            raise ServerError(f"{main_class} failed:\n{output}")
        return result.stdout

    def _build_command(self, main_class: str, *arguments: str) -> list[str]:
        # Kafka's own scripts are not used, because they open a JMX port on every interface.
        return [
            *("java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dfile.encoding=UTF-8"),
            "-Djdk.net.hosts.file=hosts",  # Java then never asks a name server.
            f"-Djava.io.tmpdir={self.folder}",
            *("-cp", f"{self.libs}/*", main_class, *arguments),
        ]

    def _write_certificates(self) -> None:
        issued = self.authority.issue_cert("localhost")
        key = load_pem_private_key(issued.private_key_pem.bytes(), password=None)
        # Kafka reads private keys only in the PKCS #8 format.
        key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (self.folder / "broker.pem").write_bytes(key_pem + issued.cert_chain_pems[0].bytes())
        self.authority.cert_pem.write_to_path(self.folder / "authority.pem")
