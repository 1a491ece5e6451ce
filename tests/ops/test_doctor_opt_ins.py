"""The doctor lists the endpoints that lost a personal field because it was renamed."""

from dataclasses import replace
from typing import Any

import pytest

from tests.support.actions.builders import make_endpoint
from tests.support.changing_types import CHANGES, OLD, RENAMED, Code, deploy
from webhooks_app import endpoints
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Endpoint
from webhooks_app.ops.doctor import CHECKS, Finding, Level

pytestmark = pytest.mark.django_db
KEEPS_OLD_NAME = replace(RENAMED, personal=("contact_email", "email"))
SNAPSHOT: Any = {"payload_mode": "snapshot", "fields": ["email"]}


@pytest.fixture(autouse=True)
def _old_code(network: Any) -> None:
    deploy(OLD, network)


def opt_in(**options: Any) -> Endpoint:
    options = {"payload_mode": "fat", "acknowledged_fields": OLD.opt_ins, **options}
    return endpoints.update(make_endpoint(events=["order.*"]), **options)


def diagnose() -> list[Finding]:
    return [finding for name, check, _ in CHECKS if name == "personal fields" for finding in check()]


@pytest.mark.parametrize("options", [{}, SNAPSHOT], ids=["fat", "snapshot"])
@pytest.mark.parametrize(
    "code", [RENAMED, KEEPS_OLD_NAME, CHANGES["nest field"], CHANGES["rename type"], CHANGES["retire type"]]
)
def test_endpoint_is_listed_until_it_opts_in(network: Any, code: Code, options: Any):
    endpoint = opt_in(**options)
    opt_in(payload_mode="thin")
    endpoints.delete(opt_in())
    deploy(code, network)
    [finding] = diagnose()
    assert finding.level is Level.WARNING
    assert finding.message.endswith(f"{code.opt_ins[0]}: {endpoint.public_id}")
    endpoints.update(endpoint, acknowledged_fields=[*OLD.opt_ins, code.opt_ins[0]])
    assert diagnose() == []


@pytest.mark.parametrize("change", ["none", "remove field", "add field", "unmark field", "raise version"])
def test_other_changes_are_not_reported(network: Any, change: str):
    opt_in()
    deploy(CHANGES[change], network)
    assert diagnose() == []


def test_field_of_the_same_previous_schema_is_not_a_new_name(network: Any):
    opt_in(**SNAPSHOT)
    deploy(Code({"total": "1"}, ("total",), 2), network)
    assert diagnose() == []


@pytest.mark.parametrize("code", [KEEPS_OLD_NAME, CHANGES["retire type"]])
def test_opt_in_to_an_old_name_is_optional(network: Any, code: Code):
    deploy(code, network)
    opt_in(acknowledged_fields=code.opt_ins[:1])
    opt_in(acknowledged_fields=[*code.opt_ins, *OLD.opt_ins])
    with pytest.raises(InvalidRequest, match=code.opt_ins[0]):
        opt_in()
    assert diagnose() == []
