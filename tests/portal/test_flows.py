"""A Power Automate flow is an ordinary receiver unless its endpoint has the format `teams`."""

from itertools import product

import pytest

from tests.portal.editing import OTHER_URL, create, editor, portal
from webhooks_app import endpoints
from webhooks_app.conf.definition import PORTAL_OPTIONS
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint

__all__ = ["editor", "portal"]

FLOW = "https://prod-26.westeurope.logic.azure.com:443/workflows/ab/triggers/manual/paths/invoke?sig=hush"
OTHER_FLOW = "https://a.environment.api.powerplatform.com/powerautomate/automations/direct/workflows/cd?sig=x"
SLACK = "https://hooks.slack.com/services/T1/B1/hush"
CONNECTOR = "https://a.webhook.office.com/webhookb2/hush"
TEAMS_NOTE = "events are sent as Teams cards"


@pytest.fixture(autouse=True)
def _hosts(configure):
    names = ("*.hooks.test", "*.azure.com", "*.powerplatform.com", "*.slack.com", "*.office.com")
    configure(STATIC_HOSTS={name: ["127.0.0.1"] for name in names}, PORTAL_OPTIONS=PORTAL_OPTIONS)


@pytest.mark.parametrize("options", [PORTAL_OPTIONS, []])
@pytest.mark.parametrize("name", ["envelope", "cloudevents", "raw"])
def test_flow_keeps_an_endpoints_format(editor, configure, name, options):
    configure(PORTAL_OPTIONS=options)
    create(format=name)
    for url in (FLOW, OTHER_FLOW):
        endpoint = editor.save(url=url)
        assert (endpoint.url, endpoint.format, endpoint.rate_limit) == (url, name, None)


def test_corrected_format_survives_the_flows_next_url(editor):
    editor.add(url=FLOW)
    assert editor.save(format="envelope").rate_limit is None
    assert editor.save(url=OTHER_FLOW).format == "envelope"


def test_next_page_says_that_teams_was_chosen(editor):
    page = editor.add(url=FLOW).text
    assert TEAMS_NOTE in page
    assert "change the payload format in the settings" in page
    assert editor.save(url=SLACK).format == "slack"
    assert TEAMS_NOTE in editor.client.get(editor.edit(url=OTHER_FLOW).url).text
    assert Endpoint.objects.get().format == "teams"
    assert TEAMS_NOTE not in editor.client.get(editor.edit(description="Cards").url).text


@pytest.mark.parametrize("values", [{"url": FLOW, "format": "teams"}, {"url": CONNECTOR}, {"url": SLACK}])
def test_nothing_is_said_if_the_format_is_certain(editor, values):
    assert TEAMS_NOTE not in editor.add(**values).text
    assert Endpoint.objects.exists()


def test_customer_who_cannot_choose_a_format_is_sent_to_support(portal, configure):
    configure(PORTAL_OPTIONS=[])
    assert "If your flow expects JSON, contact support." in portal.add(url=FLOW).text


def test_flow_can_have_batches(db):
    batch = {"max_events": 10}
    assert endpoints.create(FLOW, ["*"], tenant="acme", batch=batch).endpoint.batch
    for url, name in ((FLOW, "teams"), (SLACK, "envelope"), (CONNECTOR, "envelope")):
        with pytest.raises(InvalidRequest, match="batches cannot be combined"):
            endpoints.create(url, ["*"], tenant="acme", format=name, batch=batch)


@pytest.mark.parametrize(
    ("url", "name", "steps", "is_chat"),
    [
        (FLOW, "teams", [{"format": "envelope"}], False),
        (FLOW, "teams", [{"url": OTHER_URL, "format": "raw"}], False),
        (SLACK, "slack", [{"url": OTHER_URL, "format": "envelope"}], False),
        (SLACK, "slack", [{"url": OTHER_URL}, {"format": "envelope"}], False),
        (SLACK, "slack", [{"format": "envelope"}, {"url": OTHER_URL}], False),
        (CONNECTOR, "teams", [{"url": OTHER_URL}, {"format": "envelope"}], False),
        (SLACK, "slack", [{"format": "raw"}], True),
        (SLACK, "slack", [{"url": OTHER_URL}], True),
        (FLOW, "teams", [{"description": "Cards"}], True),
    ],
)
def test_default_rate_ends_with_the_chat(db, url, name, steps, is_chat):
    own_rate = {"per_second": 0.25, "burst": 2}
    with_default, with_own = (
        endpoints.create(url, ["*"], tenant="acme", format=name, rate_limit=rate).endpoint
        for rate in (None, own_rate)
    )
    default_rate = with_default.rate_limit
    for endpoint, changes in product((with_default, with_own), steps):
        endpoints.update(endpoint.public_id, **changes)
    rates = list(Endpoint.objects.order_by("pk").values_list("rate_limit", flat=True))
    assert rates == [default_rate if is_chat else None, own_rate]


def test_stored_rate_stays_if_the_endpoint_was_not_posting_to_chat(db):
    rate = {"per_second": 0.06, "burst": 4}
    endpoint = endpoints.create(FLOW, ["*"], tenant="acme", rate_limit=rate).endpoint
    assert endpoints.update(endpoint, url=OTHER_URL).rate_limit == rate


@pytest.mark.parametrize(("url", "name"), [(SLACK, "slack"), (FLOW, "teams")])
def test_rate_that_the_caller_passes_stays_after_the_chat(db, url, name):
    endpoint = endpoints.create(url, ["*"], tenant="acme", format=name).endpoint
    rate = endpoint.rate_limit
    assert endpoints.update(endpoint, url=OTHER_URL, format="envelope", rate_limit=rate).rate_limit == rate


@pytest.mark.parametrize("new_url", [FLOW, SLACK])
def test_own_rate_that_equals_another_default_stays_at_a_new_service(db, new_url):
    rate = {"per_second": 2, "burst": 4}
    endpoint = endpoints.create(OTHER_URL, ["*"], tenant="acme", format="teams", rate_limit=rate).endpoint
    assert endpoints.update(endpoint, url=new_url).rate_limit == rate
