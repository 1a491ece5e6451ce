"""The stored responses and the timeouts of scheduled and manual attempts."""

from collections.abc import Callable

import pytest

from tests.support.actions.builders import tenant
from tests.support.pipeline.driving import attempts_of, run_pipeline, waiting
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.actions.deliveries.attempt import resend, send_test

pytestmark = pytest.mark.django_db


def test_all_responses_can_be_kept(receiver: Receiver, clock: Clock, configure: Callable[..., None]):
    configure(KEEP_ALL_RESPONSES=True)
    endpoint, bodies = EndpointFactory(), [b"%d" % index * 4_000 for index in range(6)]
    receiver.script(endpoint, *(reply(500, body=body, server="nginx") for body in bodies))
    [delivery] = waiting(endpoint)
    for _ in range(5):
        run_pipeline()
        clock.advance(hours=3)
    attempts = [*attempts_of(delivery), send_test(tenant(endpoint.tenant_id), endpoint)]
    assert [bytes(each.reply_body) for each in attempts] == bodies
    assert all(dict(each.reply_headers) == {"server": "nginx"} for each in attempts)


@pytest.mark.parametrize(("overrides", "seconds"), [({}, 15), ({"total_timeout": 60}, 60)])
def test_manual_attempts_use_the_policy_timeout(receiver: Receiver, overrides: dict[str, int], seconds: int):
    endpoint = EndpointFactory(policy_overrides=overrides)
    send_test(tenant(endpoint.tenant_id), endpoint)
    resend(tenant(endpoint.tenant_id), waiting(endpoint)[0])
    assert [each.total_timeout for each in receiver.requests] == pytest.approx([seconds] * 2, abs=2)
