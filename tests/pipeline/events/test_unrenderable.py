"""An event that cannot be rendered finishes if later events can be. After a bad deployment, all wait."""

import json
from collections.abc import Callable
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.pipeline.driving import tick
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.core.errors.causes import FixedBy, explain_failure
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations import payload
from webhooks_app.extensions import BodyFormat, Content, SignatureScheme
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

BAD = {"customer": None}
GOOD = {"customer": {"name": "Acme"}}


def read_name(data: dict) -> str:
    return data["customer"]["name"]


class Names(BodyFormat):
    name = "names"

    def render(self, event, options):
        return Content(read_name(json.loads(event.data)).encode(), "text/plain")


class NameHeader(SignatureScheme):
    name = "name-header"

    def sign(self, request, keys):
        return {"X-Name": read_name(json.loads(request.body)["data"])}


def convert(event_type, data, source, target):
    return {"name": read_name(data)}


@pytest.fixture
def create(configure: Callable[..., None], receiver: Receiver) -> Callable[..., Endpoint]:
    """Return a function that creates an endpoint in which the named part reads the customer's name."""
    configure(
        BODY_FORMATS=[f"{__name__}.Names"],
        SIGNATURE_SCHEMES=[f"{__name__}.NameHeader"],
        PAYLOAD_CONVERTER=f"{__name__}.convert",
        ALLOW_NETWORKS=["127.0.0.0/8"],
        STATIC_HOSTS={"hooks.customer.com": ["127.0.0.1"]},
        API_VERSION="2026-01-01",
    )

    def create_endpoint(part: str = "body_format", **options: object) -> Endpoint:
        options |= {
            "body_format": {"format": "names"},
            "payload_converter": {"payload_mode": "snapshot", "fields": ["name"]},
            "signature_scheme": {"signing": ["name-header"]},
            "none": {},
        }[part]
        endpoint, _ = endpoints.create("https://hooks.customer.com/", ["order.paid"], tenant="a", **options)
        configure(API_VERSION="2026-06-01")
        return endpoint

    return create_endpoint


def emit(*items: dict) -> list[str]:
    return [emit_for("a", data=data, subject="order/1")[0].id for data in items]


def wait(clock: Clock, *, minutes: int, step: int = 5) -> None:
    tick()
    for _ in range(minutes // step):
        clock.advance(minutes=step)
        tick()


def in_order(ids: list[str], ordering: str) -> list[str]:
    return sorted(ids) if ordering == "none" else ids


def get_states(endpoint: Endpoint) -> list[str]:
    return list(endpoint.deliveries.order_by("event_id").values_list("state", flat=True))


@pytest.mark.slow
@pytest.mark.parametrize("ordering", ["none", "fifo", "subject"])
@pytest.mark.parametrize("part", ["body_format", "payload_converter", "signature_scheme"])
def test_bad_events_finish_and_later_ones_are_sent(
    part, ordering, create, receiver: Receiver, clock: Clock, monkeypatch
):
    letters = EndpointFactory(tenant_id="a", events=[])
    endpoint = create(part, policy="quick", ordering=ordering, dead_letter_to=letters.public_id)
    ids = emit(BAD, BAD, GOOD, BAD, GOOD)
    wait(clock, minutes=10)
    assert receiver.ids(letters) == []
    wait(clock, minutes=45)
    assert in_order(receiver.ids(endpoint), ordering) == in_order([ids[2], ids[4]], ordering)
    assert sorted(receiver.ids(letters)) == sorted([ids[0], ids[1], ids[3]])
    assert get_states(endpoint) == [
        "dead_lettered",
        "dead_lettered",
        "delivered",
        "dead_lettered",
        "delivered",
    ]
    state = EndpointState.objects.get(pk=endpoint.pk)
    assert (state.consecutive_failures, state.blocked_at) == (0, None)
    [(error, detail)] = set(Attempt.objects.filter(status="dead").values_list("error", "detail"))
    cause = explain_failure(AttemptResult(error=error, detail=detail))
    assert (cause.code, cause.fixed_by) == (part, FixedBy.SENDER)
    assert part.replace("_", " ") in cause.message

    monkeypatch.setitem(globals(), "read_name", lambda data: "fixed")
    endpoints.recover(endpoint, timezone.now() - timedelta(hours=1))
    inline.run_jobs()
    tick()
    assert get_states(endpoint) == ["delivered"] * 5


@pytest.mark.slow
@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_events_wait_if_none_can_be_rendered(ordering, create, receiver: Receiver, clock: Clock, monkeypatch):
    endpoint = create(ordering=ordering)
    earlier = emit(GOOD)
    tick()
    ids = emit(BAD, BAD, BAD)
    wait(clock, minutes=300, step=30)
    assert get_states(endpoint)[1:] == ["pending"] * 3
    monkeypatch.setitem(globals(), "read_name", lambda data: "fixed")
    wait(clock, minutes=35)
    assert in_order(receiver.ids(), ordering) == in_order(earlier + ids, ordering)


def test_event_that_arrives_days_later_waits_less_than_an_hour(create, receiver: Receiver, clock: Clock):
    create(ordering="fifo")
    emit(BAD)
    wait(clock, minutes=3 * 1440, step=1440)
    good = emit(GOOD)
    wait(clock, minutes=35)
    assert receiver.ids() == good


@pytest.mark.slow
def test_good_event_is_found_between_many_bad_ones(create, receiver: Receiver, clock: Clock):
    create(ordering="fifo")
    ids = emit(*[BAD] * 25, GOOD, *[BAD] * 15)
    wait(clock, minutes=30)
    assert receiver.ids() == [ids[25]]


def test_replayed_event_is_not_held(create, receiver: Receiver, clock: Clock):
    endpoint = create(ordering="fifo")
    good = emit(GOOD)
    emit(BAD)
    tick()
    endpoints.replay(endpoint, good)
    wait(clock, minutes=30)
    assert receiver.ids() == good * 2


def test_temporary_error_does_not_finish_an_old_event(create, receiver: Receiver, clock: Clock, monkeypatch):
    endpoint = create(ordering="fifo")
    ids = emit(GOOD, GOOD)
    inline.fan_out()
    clock.advance(hours=1)
    errors = [OSError()]

    def fail_once(data: dict) -> str:
        if errors:
            raise errors.pop()
        return "name"

    monkeypatch.setitem(globals(), "read_name", fail_once)
    wait(clock, minutes=35)
    assert (receiver.ids(endpoint), errors) == (ids, [])


def test_error_in_built_in_format_does_not_hold_later_events(
    create, receiver: Receiver, clock: Clock, monkeypatch
):
    create("none", ordering="fifo", format="raw")
    monkeypatch.setattr(payload, "render", lambda event, options, _: Names().render(event, options))
    ids = emit(BAD, GOOD)
    wait(clock, minutes=30)
    assert receiver.ids() == ids[1:]


def test_bad_event_finishes_as_a_probe(create, clock: Clock):
    endpoint = create(ordering="fifo", policy_overrides={"breaker": {"failures": 1, "open_seconds": 30}})
    EndpointState.objects.update(breaker="open", breaker_at=timezone.now(), probe_at=timezone.now())
    emit(BAD, GOOD)
    wait(clock, minutes=30)
    assert get_states(endpoint)[0] == "dead_lettered"


def test_manual_resend_does_not_finish_the_delivery(create, clock: Clock):
    endpoint = create(ordering="fifo")
    emit(BAD, GOOD)
    tick()
    clock.advance(hours=1)
    assert resend(OPERATOR, Delivery.objects.earliest("event_id")).detail == "body_format"
    assert get_states(endpoint) == ["pending", "pending"]
