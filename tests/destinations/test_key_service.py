"""Creating keys and signing with a key service. Its failures do not count against the endpoint."""

import time
from typing import Any

import pytest
from django.db import connection

from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.brokers.fake_kms import Kms
from tests.support.signing_samples import URL
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.conf import current
from webhooks_app.core.proofs.verification import verify
from webhooks_app.core.signing import SigningError, UnsignedRequest, sign_request
from webhooks_app.core.signing.keys import Ed25519
from webhooks_app.destinations.config import load_configs
from webhooks_app.destinations.encryption import decrypt_secret
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import EndpointSecret

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _service(settings: Any) -> None:
    names = {"*.customer.com": ["8.8.8.8"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, "KEY_SERVICE": f"{__name__}.Kms", "STATIC_HOSTS": names}


def signed(endpoint: Any) -> dict[str, str]:

    config = load_configs(current().DATABASE, [endpoint.pk])[endpoint.pk]
    return dict(
        sign_request(
            UnsignedRequest("evt_1", int(time.time()), b"{}", url=URL), config.signing_keys(time.time())
        )
    )


def test_service_creates_keys_and_signs(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture):
    endpoint = make_endpoint(signing=["rfc9421-es256", "v1"])
    secret, held = EndpointSecret.objects.order_by("version")
    assert (held.scheme, secret.scheme) == ("rfc9421-es256", "v1")
    assert decrypt_secret(endpoint.public_id, held.version, held.sealed).startswith("service:arn:")
    headers = {"Content-Type": "application/json", "webhook-id": "evt_1", **signed(endpoint)}
    del headers["webhook-signature"]
    found = verify(b"{}", headers, held.public_key or "", now=time.time(), schemes=["rfc9421"], url=URL)
    assert found.scheme == "rfc9421"
    monkeypatch.setattr(Kms, "is_down", True)
    with pytest.raises(SigningError, match="no_answer"):
        signed(endpoint)
    assert "S3CRET" not in caplog.text


def test_other_schemes_use_local_keys():
    endpoint = make_endpoint(signing=["v1a"])
    assert decrypt_secret(endpoint.public_id, 1, EndpointSecret.objects.get().sealed).startswith("whsk_")
    rotate_secret(OPERATOR, endpoint, signing=["rfc9421-es256"])
    assert len(signed(endpoint)["Signature"].split("webhook")) == 2


def test_service_is_called_outside_transactions(monkeypatch: pytest.MonkeyPatch):
    depths, create = [], Kms.create_key

    def record_call(self: Kms, endpoint_id: str) -> tuple[str, bytes]:
        depths.append(len(connection.savepoint_ids))
        return create(self, endpoint_id)

    monkeypatch.setattr(Kms, "create_key", record_call)
    rotate_secret(OPERATOR, make_endpoint(signing=["rfc9421-es256"]))
    assert depths == [0, 0], "only the one of the test"


def test_supplied_key_is_not_silently_replaced(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(Kms, "schemes", ("v1a",))
    with pytest.raises(InvalidRequest, match="cannot be given"):
        make_endpoint(signing=["v1a"], secret=Ed25519.from_random_bytes(b"a" * 48).text)
