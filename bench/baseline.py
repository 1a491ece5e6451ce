"""The baseline: a loop that signs, sends a POST request and reads the response, using only libcurl.

`python -m bench.baseline URL COUNT [new]` prints the CPU microseconds per request. With `new`, each request
opens a new connection. `measure_cpu` runs two loops concurrently to match the worker's two processes, so that
CPU contention affects the baseline and the worker equally.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from statistics import mean
from urllib.parse import urlsplit

ROOT = Path(__file__).resolve().parent.parent
EVENT_ID = "evt_01K6ZZZZZZZZZZZZZZZZZZZZZZ"
WARM_UP = 200


def loop(url: str, count: int, *, new_connections: bool = False) -> float:
    """Send `count` requests after a warm-up, and return the CPU microseconds per request."""
    send_request = _build_sender(url, new_connections=new_connections)
    for _ in range(WARM_UP):
        send_request()
    started = time.process_time()
    for _ in range(count):
        send_request()
    return (time.process_time() - started) / count * 1e6


def _build_sender(url: str, *, new_connections: bool) -> Callable[[], None]:
    import pycurl

    from bench import sample
    from bench.compat import load_internal
    from webhooks_app.core.signing import SigningKey, sign_request
    from webhooks_app.core.signing.keys import Secret

    unsigned_request = load_internal("core.signing:UnsignedRequest", "core.signing:Unsigned")
    keys, body, parts = [SigningKey(("v1",), Secret(os.urandom(32)))], sample.body(EVENT_ID), urlsplit(url)
    curl, fixed_headers = (
        pycurl.Curl(),
        ["Content-Type: application/json", f"webhook-id: {EVENT_ID}", "Expect:"],
    )
    curl.setopt(pycurl.URL, url)
    curl.setopt(pycurl.RESOLVE, [f"{parts.hostname}:{parts.port}:127.0.0.1"])
    curl.setopt(pycurl.CAINFO, os.environ["BENCH_CA"])
    curl.setopt(pycurl.FORBID_REUSE, int(new_connections))
    curl.setopt(pycurl.SSL_SESSIONID_CACHE, int(not new_connections))
    curl.setopt(pycurl.WRITEFUNCTION, lambda data: None)

    def send_request() -> None:
        timestamp = int(time.time())
        signed = sign_request(unsigned_request(EVENT_ID, timestamp, body), keys)
        headers = [f"webhook-timestamp: {timestamp}", *(f"{name}: {value}" for name, value in signed)]
        curl.setopt(pycurl.HTTPHEADER, fixed_headers + headers)
        curl.setopt(pycurl.POSTFIELDS, body)
        curl.perform()
        if curl.getinfo(pycurl.RESPONSE_CODE) != 200:
            raise RuntimeError("The receiver returned an unexpected response.")

    return send_request


def measure_cpu(url: str, count: int, *, new_connections: bool = False, processes: int = 2) -> int:
    """Run several loops concurrently in separate processes, and return their mean."""
    command = [sys.executable, "-m", "bench.baseline", url, str(count), *(["new"] if new_connections else [])]
    loops = [subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT) for _ in range(processes)]
    outputs = [process.communicate()[0] for process in loops]
    if any(process.returncode for process in loops):
        raise RuntimeError("The baseline loop failed. See its output above.")
    return round(mean(float(output) for output in outputs))


if __name__ == "__main__":
    print(json.dumps(loop(sys.argv[1], int(sys.argv[2]), new_connections="new" in sys.argv)))
