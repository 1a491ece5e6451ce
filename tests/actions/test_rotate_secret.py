"""After a rotation, the new key signs immediately and the old keys expire with the overlap."""

import time
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint, tenant, together
from webhooks_app.actions.endpoints import keys
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.core.secrets.encryption import EncryptionError
from webhooks_app.destinations.config import load_configs
from webhooks_app.destinations.encryption import decrypt_secret
from webhooks_app.exceptions import Conflict, InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, Endpoint, EndpointSecret

pytestmark = pytest.mark.django_db

GIVEN = "whsec_" + "QUJD" * 8


def signing(endpoint: Endpoint, *, ahead: float = 0) -> list[str]:
    """Return the keys that are active this many hours from now."""
    config = load_configs("default", [endpoint.pk])[endpoint.pk]
    return [each.key.text for each in config.signing_keys(time.time() + ahead * 3600)]


def test_both_keys_sign_until_the_overlap_ends_newest_first():
    row = make_endpoint(secret=GIVEN)
    rotated = rotate_secret(tenant(), row)
    assert signing(row, ahead=23) == [rotated.secret, GIVEN]
    assert signing(row, ahead=25) == [rotated.secret]
    assert rotated.previous_expires_at == EndpointSecret.objects.get(version=1).expires_at


def test_zero_overlap_leaves_exactly_one_key():
    row = make_endpoint()
    rotate_secret(tenant(), row, overlap_hours=100)
    rotated = rotate_secret(tenant(), row, overlap_hours=0)
    assert rotated.previous_expires_at is None
    assert EndpointSecret.objects.get().version == 3
    assert signing(row) == [rotated.secret]


def test_concurrent_scheme_change_is_a_conflict(monkeypatch: pytest.MonkeyPatch):
    row, make = make_endpoint(), keys.generate_keys

    def run_interleaved(*given: Any) -> keys.KeyMaterial:
        monkeypatch.undo()
        rotate_secret(tenant(), row, signing=["v1a"])
        return make(*given)

    monkeypatch.setattr(keys, "generate_keys", run_interleaved)
    with pytest.raises(Conflict, match="changed the endpoint's signing schemes"):
        rotate_secret(tenant(), row)
    assert EndpointSecret.objects.get(expires_at=None).scheme == "v1a"


def test_a_second_rotation_never_lengthens_an_overlap():
    row = make_endpoint()
    rotate_secret(tenant(), row, overlap_hours=2)
    first = EndpointSecret.objects.get(version=1).expires_at
    rotate_secret(tenant(), row, overlap_hours=100)
    assert EndpointSecret.objects.get(version=1).expires_at == first
    rotate_secret(tenant(), row, overlap_hours=1)
    assert EndpointSecret.objects.get(version=1).expires_at < first


def test_expired_keys_are_destroyed():
    row = make_endpoint()
    EndpointSecret.objects.update(expires_at=timezone.now() - timedelta(seconds=1))
    rotate_secret(tenant(), row)
    assert list(EndpointSecret.objects.values_list("version", flat=True)) == [2]


def test_secret_can_be_imported():
    row = make_endpoint()
    assert rotate_secret(tenant(), row, secret=f" {GIVEN} ").secret == GIVEN


def test_too_many_active_keys_is_a_conflict():
    row = make_endpoint()
    for _ in range(9):
        rotate_secret(tenant(), row)
    with pytest.raises(Conflict) as caught:
        rotate_secret(tenant(), row)
    assert caught.value.code == "too_many_secrets"
    assert EndpointSecret.objects.count() == 10
    rotate_secret(tenant(), row, overlap_hours=0)


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({"overlap_hours": -1}, "overlap_hours"),
        ({"overlap_hours": 169}, "overlap_hours"),
        ({"overlap_hours": 1.5}, "overlap_hours"),
        ({"overlap_hours": True}, "overlap_hours"),
        ({"secret": ""}, "secret"),
        ({"secret": "whsec_S3CRET"}, "secret"),
    ],
)
def test_invalid_values_are_rejected(values, path):
    with pytest.raises(InvalidRequest) as caught:
        rotate_secret(tenant(), make_endpoint(), **values)
    assert [each for each, _ in caught.value.errors] == [path]
    assert "S3CRET" not in str(caught.value)


def test_the_secret_is_in_no_repr_audit_or_log(caplog):
    caplog.set_level("DEBUG")
    rotated = rotate_secret(tenant(), make_endpoint())
    entry = AuditEntry.objects.latest("id")
    assert (entry.action, entry.details) == (
        "webhook.secret_rotated",
        {"version": 2, "overlap_hours": 24, "signing": ["v1"]},
    )
    for text in (repr(rotated), str(entry.details), caplog.text, str(EndpointSecret.objects.values())):
        assert rotated.secret not in text


def test_ciphertext_is_bound_to_its_row():
    one, other = make_endpoint(), make_endpoint()
    sealed = one.secrets.get().sealed
    for public_id, version in ((other.public_id, 1), (one.public_id, 2)):
        with pytest.raises(EncryptionError):
            decrypt_secret(public_id, version, sealed)
    other.secrets.update(sealed=sealed)
    assert load_configs("default", [other.pk])[other.pk].error_code == "secret_unavailable"


def test_rotation_replaces_an_undecryptable_secret():
    row = make_endpoint()
    EndpointSecret.objects.update(sealed="whs1.broken")
    rotate_secret(tenant(), row, overlap_hours=0)
    assert len(signing(row)) == 1


def test_revision_is_incremented():
    row = make_endpoint()
    rotate_secret(tenant(), row)
    assert Endpoint.objects.get().revision == row.revision + 1


def test_out_of_scope_and_deleted_endpoints_are_not_found():
    row = make_endpoint()
    with pytest.raises(NotFound):
        rotate_secret(tenant("other"), row)
    delete_endpoint(OPERATOR, row)
    with pytest.raises(NotFound):
        rotate_secret(tenant(), row)


def test_permission_is_required():
    with pytest.raises(PermissionDenied):
        rotate_secret(tenant(permissions=frozenset({"webhooks:read"})), make_endpoint())


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_rotations_create_two_versions():
    row = make_endpoint()
    results = together(*[lambda: rotate_secret(tenant(), row)] * 2)
    assert len({result.secret for result in results}) == 2
    assert sorted(EndpointSecret.objects.values_list("version", flat=True)) == [1, 2, 3]
