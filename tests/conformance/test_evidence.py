"""The evidence chain detects tampering and survives erasure without revealing erased data."""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.core.management import CommandError, call_command

from tests.conformance.consumer import Consumer
from tests.conformance.driving import SECRET, attempts, let_due
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.actions.erasing import gone_on
from tests.support.net.servers import reply
from tests.support.pipeline.fixtures import Clock
from webhooks_app.actions.access.actor import Actor
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.evidence import export_evidence
from webhooks_app.actions.retention.erase import erase
from webhooks_app.core.proofs.evidence import find_evidence_errors
from webhooks_app.destinations import https
from webhooks_app.models import Attempt, Delivery, Event, Evidence, Job
from webhooks_app.worker import inline

Emit = Callable[..., str]


@pytest.fixture
def exported(product: Any, db: None, consumer: Consumer, emit: Emit, clock: Clock) -> dict[str, Any]:
    """The evidence of an event for two endpoints, one of which needed three attempts."""
    product(EVIDENCE=True)
    make_endpoint(url=consumer.url, secret=SECRET)
    consumer.answer(reply("500 Oops"), reply("500 Oops"))
    emit({"phone": "0123"}, identity="ann")
    let_due(clock)
    let_due(clock)
    make_endpoint(url=consumer.url, tenant_id="other")
    resend(OPERATOR, Delivery.objects.get())
    return export_evidence(OPERATOR, Event.objects.get())


def test_evidence_records_every_attempt(exported: dict[str, Any]):
    assert [hop["entry"]["status"] for hop in exported["hops"]] == [
        "failed",
        "failed",
        "succeeded",
        "succeeded",
    ]
    assert [hop["entry"]["number"] for hop in exported["hops"]] == [1, 2, 3, 4]
    digests = [bytes(each.body_sha256 or b"").hex() for each in attempts()]
    assert [hop["body_sha256"] for hop in exported["hops"]] == digests
    assert list(find_evidence_errors(exported)) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda hops: hops[1]["entry"].update(http_status=200), "entry 2 of .* was changed"),
        (lambda hops: hops[0]["entry"].update(at="2020-01-01T00:00:00.000Z"), "entry 1 of .* was changed"),
        (lambda hops: hops.pop(1), "entry 2 of .* is missing"),
        (lambda hops: hops[3].update(body_sha256="00" * 32), "entry 4 of .* a different body"),
        (lambda hops: hops.reverse(), "entry 1 of .* is missing"),
    ],
)
def test_tampering_is_detected(exported: dict[str, Any], tmp_path: Path, change: Any, expected: str):
    """Both the command and the documented script detect the change."""
    page = (Path(__file__).parents[2] / "docs" / "reference" / "wire.md").read_text("utf-8")
    section = page.partition("\n## Evidence\n")[2]
    scope: dict[str, Any] = {"__name__": "sample"}
    exec(re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0], scope)
    file = tmp_path / "evidence.json"
    file.write_text(json.dumps(exported))
    call_command("webhooks_verify", str(file))
    assert scope["check"](exported) is None
    change(exported["hops"])
    file.write_text(json.dumps(exported))
    with pytest.raises(CommandError, match=expected):
        call_command("webhooks_verify", str(file))
    assert scope["check"](exported)


def test_evidence_survives_erasure_without_leaking_data(exported: dict[str, Any]):
    erase(OPERATOR, identity_id="ann", all_tenants=True)
    inline.run_jobs()
    Attempt.objects.all().delete()
    left = export_evidence(OPERATOR, Event.objects.get())
    assert list(find_evidence_errors(left)) == []
    assert [hop["hash"] for hop in left["hops"]] == [hop["hash"] for hop in exported["hops"]]
    assert {(hop["salt"], hop["body_sha256"]) for hop in left["hops"]} == {(None, None)}
    assert not Evidence.objects.exclude(salt=None).exists()


def test_evidence_can_be_enabled_during_delivery(
    product: Any, db: None, consumer: Consumer, emit: Emit, clock: Clock
):
    make_endpoint(url=consumer.url, secret=SECRET)
    consumer.answer(reply("500 Oops"))
    emit()
    product(EVIDENCE=True)
    let_due(clock)
    found = export_evidence(OPERATOR, Event.objects.get())
    assert [hop["entry"]["attempt"] for hop in found["hops"]] == [2]
    assert list(find_evidence_errors(found)) == []


def test_erasure_covers_attempts_in_flight(
    product: Any, db: None, consumer: Consumer, emit: Emit, monkeypatch: pytest.MonkeyPatch
):
    product(EVIDENCE=True)
    make_endpoint(url=consumer.url)
    post = https.transport().post

    def erase_first(request: Any) -> Any:
        erase(OPERATOR, identity_id="ann", all_tenants=True)
        inline.run_jobs()
        return post(request)

    monkeypatch.setattr(https.transport(), "post", erase_first)
    emit({"phone": "0123"}, identity="ann")
    gone_on(Job.objects.get())
    assert (Evidence.objects.get().salt, attempts()[0].body_sha256) == (None, None)


def test_evidence_is_hidden_from_other_tenants(exported: dict[str, Any]):
    other = Actor("key", "k", "tenant", scope_id="other", permissions=frozenset({"webhooks:read"}))
    assert export_evidence(other, Event.objects.get())["hops"] == []


def test_evidence_is_stored_only_if_enabled(db: None, consumer: Consumer, emit: Emit):
    make_endpoint(url=consumer.url)
    emit()
    assert not Evidence.objects.exists()


def test_invalid_evidence_is_rejected(tmp_path: Path):
    nothing = '{"scheme":"whe.v1","event_id":"x","hops":[]}'
    for text in (nothing, "", "{}", "[]", '{"scheme":"whe.v1","event_id":"x","hops":[1]}'):
        (tmp_path / "x").write_text(text)
        with pytest.raises(CommandError):
            call_command("webhooks_verify", str(tmp_path / "x"))
