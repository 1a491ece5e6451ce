"""An endpoint that is pinned to an old version without a converter is reported."""

import pytest

from tests.support.memory_queue import QUEUE_URL, allow_memory_queue, deliver
from webhooks_app import create_endpoint, event_type, event_types
from webhooks_app.ops.doctor import versions

__all__ = ["allow_memory_queue"]

pytestmark = pytest.mark.django_db


def convert(event_type, data, source, target):
    return data


def test_doctor_reports_endpoints_that_need_a_converter(configure):
    event_type("user.made", version=2)
    snapshot, _ = create_endpoint(
        QUEUE_URL, ["order.*"], platform=True, payload_mode="snapshot", fields=["n"]
    )
    pinned, _ = create_endpoint(QUEUE_URL, ["user.*"], platform=True, api_version="latest")
    create_endpoint(QUEUE_URL, ["*"], platform=True)

    def reported():
        findings = [*versions.check_converter(), *versions.check_pinned_versions()]
        text = " ".join(finding.message for finding in findings)
        return [endpoint for endpoint in (snapshot, pinned) if endpoint.public_id in text]

    assert reported() == []
    event_types._types.clear()
    event_type("user.made", version=3)
    assert reported() == [pinned]
    configure(API_VERSION="2027-01-01")
    assert reported() == [snapshot, pinned]
    configure(PAYLOAD_CONVERTER=f"{__name__}.convert")
    assert reported() == []


def test_sending_new_data_with_an_old_version_is_logged_once(configure, caplog):
    create_endpoint(QUEUE_URL, ["*"], platform=True, format="envelope", payload_mode="snapshot", fields=["n"])
    configure(API_VERSION="2027-02-03")
    assert [deliver("order.paid", {"n": 1})["api_version"] for _ in range(2)] == ["2026-10-01"] * 2
    assert caplog.text.count("PAYLOAD_CONVERTER") == 1
