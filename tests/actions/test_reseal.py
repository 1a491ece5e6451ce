"""Re-encrypting all secrets with the first master key."""

import base64

import pytest

from tests.support.actions.builders import make_endpoint, tenant
from webhooks_app.actions.endpoints.secrets import ReencryptionResult, reencrypt_secrets, rotate_secret
from webhooks_app.core.secrets.encryption import Keyring
from webhooks_app.destinations.config import load_configs
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.models import AuditEntry, Endpoint, EndpointSecret

pytestmark = pytest.mark.django_db

OLD, NEW = (base64.b64encode(bytes([number]) * 32).decode() for number in (1, 2))
HEADERS = [{"name": "X-Key", "value": "s3cr3t", "secret": True}, {"name": "X-Team", "value": "blue"}]


@pytest.fixture
def endpoint(network) -> Endpoint:
    """An endpoint with two secrets and a secret header, all under the old key."""
    network(MASTER_KEYS=[OLD])
    row = make_endpoint(headers=HEADERS)
    rotate_secret(tenant(), row)
    return row


def config(endpoint: Endpoint):
    return load_configs("default", [endpoint.pk])[endpoint.pk]


def test_old_key_can_be_removed_after_reencryption(endpoint, network):
    before = config(endpoint)
    network(MASTER_KEYS=[NEW, OLD])
    assert reencrypt_secrets() == ReencryptionResult(done=3, remaining=0, failed=0)
    network(MASTER_KEYS=[NEW])
    after = config(endpoint)
    assert after.error_code == ""
    assert [each.signing.key.text for each in after.keys] == [each.signing.key.text for each in before.keys]
    assert after.headers == before.headers == (("X-Key", "s3cr3t"), ("X-Team", "blue"))
    assert after.revision > before.revision


def test_a_second_run_has_nothing_to_do(endpoint, network):
    network(MASTER_KEYS=[NEW, OLD])
    reencrypt_secrets()
    sealed = list(EndpointSecret.objects.order_by("id").values_list("sealed", flat=True))
    entries = AuditEntry.objects.count()
    assert reencrypt_secrets() == ReencryptionResult(done=0, remaining=0, failed=0)
    assert list(EndpointSecret.objects.order_by("id").values_list("sealed", flat=True)) == sealed
    assert AuditEntry.objects.count() == entries


def test_a_limit_leaves_the_rest_for_the_next_run(endpoint, network):
    network(MASTER_KEYS=[NEW, OLD])
    assert reencrypt_secrets(limit=2) == ReencryptionResult(done=2, remaining=1, failed=0)
    assert config(endpoint).error_code == ""
    assert reencrypt_secrets(limit=2) == ReencryptionResult(done=1, remaining=0, failed=0)


def test_undecryptable_values_are_counted_and_unchanged(endpoint, network):
    network(MASTER_KEYS=[NEW, OLD])
    foreign = EndpointSecret.objects.get(version=2).sealed
    EndpointSecret.objects.filter(version=1).update(sealed=foreign)
    assert reencrypt_secrets() == ReencryptionResult(done=2, remaining=1, failed=1)
    assert EndpointSecret.objects.get(version=1).sealed == foreign
    network(MASTER_KEYS=[NEW])
    assert reencrypt_secrets() == ReencryptionResult(done=0, remaining=1, failed=1)


def test_concurrently_changed_value_is_not_overwritten(endpoint, network, monkeypatch):
    network(MASTER_KEYS=[NEW, OLD])
    real = Keyring.decrypt

    def decrypt_during_write(self, text, aad):
        EndpointSecret.objects.filter(sealed=text).update(sealed=text + "A")
        return real(self, text, aad)

    monkeypatch.setattr(Keyring, "decrypt", decrypt_during_write)
    assert reencrypt_secrets().done == 1
    monkeypatch.undo()
    assert all(sealed.endswith("A") for sealed in EndpointSecret.objects.values_list("sealed", flat=True))


def test_audit_entry_contains_no_secret(endpoint, network):
    network(MASTER_KEYS=[NEW, OLD])
    reencrypt_secrets()
    entry = AuditEntry.objects.latest("id")
    assert entry.action == "secrets.resealed"
    assert set(entry.details) == {"done", "failed", "kid"}


def test_missing_master_key_is_an_error(endpoint, network):
    network(MASTER_KEYS=[])
    with pytest.raises(ConfigurationError, match="MASTER_KEYS"):
        reencrypt_secrets()
