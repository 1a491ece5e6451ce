"""The least that a Python worker must do for the app's outbox: `python -m bench.systems.floor`.

On a notification, it reads the outbox in one query, signs the events and sends them with libcurl. It marks
the entries once per second. It has no limits, leases, retries or address checks, so it is only a baseline.
"""

import base64
import hmac
import os
import select
import time
from typing import Any

import psycopg
import pycurl

from bench.systems.signatures import SECRET
from webhooks_app.core.compression import decode_body

RECORD_SECONDS = 1.0
TIMEOUT_SECONDS = 15
_KEY = base64.b64decode(SECRET.removeprefix("whsec_"))
_PENDING = """SELECT o.id, o.event_id, o.body, e.url FROM webhooks_app_outboxentry o
JOIN webhooks_app_endpoint e ON e.tenant_id = o.tenant_id
WHERE o.dispatched_at IS NULL AND o.set_aside_at IS NULL AND o.id <> ALL(%s::bigint[])"""
_RECORD = "UPDATE webhooks_app_outboxentry SET dispatched_at = now() WHERE id = ANY(%s)"


class Sender:
    """Signs events and sends them concurrently."""

    def __init__(self) -> None:
        self._multi = pycurl.CurlMulti()
        self._multi.setopt(pycurl.M_MAXCONNECTS, 500)
        self._idle_handles: list[pycurl.Curl] = []

    def start(self, url: str, event_id: str, body: bytes) -> None:
        """Start a request."""
        timestamp = int(time.time())
        digest = hmac.digest(_KEY, f"{event_id}.{timestamp}.".encode() + body, "sha256")
        headers = [
            f"webhook-id: {event_id}",
            f"webhook-timestamp: {timestamp}",
            f"webhook-signature: v1,{base64.b64encode(digest).decode()}",
            "Content-Type: application/json",
            "Expect:",
        ]
        handle = self._idle_handles.pop() if self._idle_handles else _create_handle()
        handle.setopt(pycurl.URL, url)
        handle.setopt(pycurl.HTTPHEADER, headers)
        handle.setopt(pycurl.POSTFIELDS, body)
        self._multi.add_handle(handle)

    def wait(self, database_socket: int) -> None:
        """Let the requests progress until a socket is ready."""
        self._multi.perform()
        _, succeeded, failed = self._multi.info_read()
        for handle in (*succeeded, *(handle for handle, *_ in failed)):
            self._multi.remove_handle(handle)
            self._idle_handles.append(handle)
        readers, writers, _ = self._multi.fdset()
        milliseconds = self._multi.timeout()
        seconds = RECORD_SECONDS if milliseconds < 0 else min(RECORD_SECONDS, milliseconds / 1000)
        select.select([*readers, database_socket], writers, [], seconds)


def _create_handle() -> pycurl.Curl:
    handle = pycurl.Curl()
    handle.setopt(pycurl.RESOLVE, [f"*:{port}:127.0.0.1" for port in os.environ["BENCH_PORTS"].split(",")])
    handle.setopt(pycurl.PROXY, "")
    handle.unsetopt(pycurl.CAPATH)
    handle.setopt(pycurl.CAINFO, os.environ["BENCH_CA"])
    handle.setopt(pycurl.TIMEOUT, TIMEOUT_SECONDS)
    handle.setopt(pycurl.WRITEFUNCTION, lambda data: None)
    return handle


def main() -> None:
    """Deliver events until the process is stopped."""
    sender = Sender()
    notifications: list[Any] = []
    sent_ids: list[int] = []
    recorded_at = 0.0
    with psycopg.connect(os.environ["BENCH_DATABASE_URL"], autocommit=True) as database:
        database.add_notify_handler(notifications.append)
        database.execute("LISTEN webhooks_app")
        print("Delivering webhooks", flush=True)
        while True:
            if not notifications:
                sender.wait(database.fileno())
            database.pgconn.consume_input()
            notifications.extend(iter(database.pgconn.notifies, None))
            is_record_due = time.monotonic() >= recorded_at + RECORD_SECONDS
            if is_record_due:
                database.execute(_RECORD, [sent_ids])
                sent_ids.clear()
                recorded_at = time.monotonic()
            if notifications or is_record_due:
                notifications.clear()
                for entry_id, event_id, body, url in database.execute(_PENDING, [sent_ids], binary=True):
                    sent_ids.append(entry_id)
                    sender.start(url, event_id, decode_body(body))


if __name__ == "__main__":
    main()
