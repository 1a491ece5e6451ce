"""The example of `update_or_create()`."""

import pytest

from webhooks_app import endpoints, event_type


@pytest.mark.django_db
def test_secret_is_returned_once(run_example, configure):
    configure(STATIC_HOSTS={"crm.test": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"])
    event_type("order.paid", personal=["email"])
    example = run_example("reference/python.md", "def connect_crm")
    assert example.connect_crm("acme", "https://crm.test/").startswith("whsec_")
    assert example.connect_crm("acme", "https://crm.test/") == ""
    assert endpoints.list(tenant="acme").get().payload_mode == "fat"
