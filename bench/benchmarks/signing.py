"""The cost of rendering and signing a request, compared with the cryptographic operations only."""

import base64
import hmac
import os
import time
from collections.abc import Callable, Iterator
from itertools import count
from json import loads
from typing import Any

from bench import sample
from bench.benchmarks import Run
from bench.compat import get_renamed, load_internal
from bench.results import Result, at_most

EVENT_ID = "evt_01JZ8QK3T7V9X2B4D6F8H0J2M4"


def signing_overhead(run: Run) -> Iterator[Result]:
    """Time signing and rendering, alternating with a minimal implementation. This needs no server."""
    from webhooks_app.core.formats import Event, render
    from webhooks_app.core.signing import SigningKey, sign_request
    from webhooks_app.event_types import EventType

    unsigned_request = load_internal("core.signing:UnsignedRequest", "core.signing:Unsigned")
    key_classes = load_internal("core.signing:KEY_CLASSES", "core.signing:KEYS")
    format_options = load_internal("core.formats:FormatOptions", "core.formats:Shape")
    compile_schema = load_internal("event_types.schemas:compile_schema", "event_types.schemas:compiled")
    body, seconds = sample.body(EVENT_ID), count(1_700_000_000)
    secret, pair = (
        get_renamed(key_classes[kind], "from_random_bytes", "made_from")(os.urandom(48))
        for kind in ("secret", "ed25519")
    )

    def app_signer(scheme: str, key: object, options: Any) -> Callable[[], None]:
        keys = [SigningKey((scheme,), key)]  # type: ignore[arg-type]

        def operation() -> None:
            content = render(Event(body, "orders/7", "live"), options)
            sign_request(unsigned_request(EVENT_ID, next(seconds), content.body), keys)

        return operation

    def minimal_signer(sign: Callable[[bytes], bytes]) -> Callable[[], None]:
        return lambda: base64.b64encode(sign(b"%b.%d.%b" % (EVENT_ID.encode(), next(seconds), body)))  # type: ignore[func-returns-value]

    schema = {"type": "object", "required": ["order"], "properties": {"order": {"type": "object"}}}
    event_type = EventType("order.shipped", validator=compile_schema("order.shipped", schema))
    find_schema_error = get_renamed(event_type, "find_schema_error", "fault_in")
    data = sample.data()
    work = {
        "bare_hmac": minimal_signer(lambda content: hmac.digest(secret.raw, content, "sha256")),
        "v1_envelope": app_signer("v1", secret, format_options()),
        "bare_ed25519": minimal_signer(pair.sign),
        "v1a_cloudevents": app_signer("v1a", pair, format_options("cloudevents", "/orders")),
        "schema": lambda: find_schema_error(data),
        "schema_with_parsing": lambda: find_schema_error(loads(body)["data"]),
    }
    times = _alternate(work, run.size(100, 30))
    metrics = {f"{name}_us": round(microseconds, 2) for name, microseconds in times.items()}
    metrics["v1_ratio"] = round(times["v1_envelope"] / times["bare_hmac"], 2)
    metrics["v1a_ratio"] = round(times["v1a_cloudevents"] / times["bare_ed25519"], 2)
    yield Result("signing", metrics, (at_most("v1_ratio", 5), at_most("v1a_ratio", 1.5)))


def _alternate(
    work: dict[str, Callable[[], object]], rounds: int, calls_per_round: int = 200
) -> dict[str, float]:
    """Return each function's CPU time in microseconds, as the minimum over many rounds."""
    minimum = dict.fromkeys(work, float("inf"))
    for _ in range(rounds):
        for name, operation in work.items():
            started = time.process_time()
            for _ in range(calls_per_round):
                operation()
            minimum[name] = min(minimum[name], (time.process_time() - started) / calls_per_round * 1e6)
    return minimum
