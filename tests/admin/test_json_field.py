"""Any input to a JSON field produces a value or a field error."""

from copy import deepcopy
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.test import Client

from tests.admin import rows
from tests.admin.pages import fields_of, settings_url
from webhooks_app.admin import forms as module
from webhooks_app.admin.forms import JsonField
from webhooks_app.models import Endpoint

pytestmark = pytest.mark.once

ADD = "/admin/webhooks_app/endpoint/add/"
NEW = {"url": "https://new.customer.com/in", "events": "*", "tenant_id": "birch"}
FIELDS = ("policy_overrides", "identity_ids", "headers", "rate_limit")
HOSTILE = {
    "too deep to parse": "[" * 2_000,
    "too deep, and closed": "[" * 2_000 + "]" * 2_000,
    "too deep to write": "[" * 500 + "]" * 500,
    "too many digits": "1" * 5_000,
    "too many digits within": '{"waits": [%s]}' % ("9" * 5_000),
    "half a surrogate pair": '["\\ud800"]',
    "two members of one name": '{"window": 60, "window": 3600}',
    "no number": '{"jitter": NaN}',
    "no double": '{"jitter": 1e400}',
    "no JSON": "{",
    "too long": '["%s"]' % ("x" * 300_000),
}


def form(client: Client, url: str, /, **changes: Any) -> dict[str, Any]:
    return fields_of(client.get(url).content.decode(), **changes)


@pytest.mark.django_db
@pytest.mark.parametrize("text", HOSTILE.values(), ids=HOSTILE)
def test_invalid_json_in_add_form_is_a_field_error(boss: Client, text: str) -> None:
    given = dict.fromkeys(FIELDS, text)
    answer = boss.post(ADD, form(boss, ADD, **NEW, **given))
    assert answer.status_code == 200
    assert set(answer.context["adminform"].form.errors) == set(FIELDS)
    assert not Endpoint.objects.exists()
    assert fields_of(answer.content.decode()).items() >= given.items()


@pytest.mark.django_db
@pytest.mark.parametrize("text", HOSTILE.values(), ids=HOSTILE)
def test_invalid_json_in_change_form_or_hidden_initial_is_handled(boss: Client, text: str) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    fields = form(boss, url, policy_overrides="{}")
    for name in ("policy_overrides", "initial-policy_overrides"):
        answer = boss.post(url, {**fields, name: text})
        assert answer.status_code in (200, 302)
    endpoint.refresh_from_db()
    assert endpoint.policy_overrides == {}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[" * 2_000, "Nested too deeply."),
        ("[" * 101 + "]" * 101, "nested deeper than 100 levels"),
        ("1" * 5_000, "An integer has too many digits."),
        ('{"a": [{"b": 1, "b": 1}]}', "The key b appears more than once"),
        ('{"a": NaN}', "NaN is not a JSON number"),
        ("{", "line 1, column 2"),
        ("0" * 300_000, "at most 262,144 characters"),
    ],
)
def test_error_messages(text: str, message: str) -> None:
    with pytest.raises(ValidationError, match=message):
        JsonField().clean(text)


@pytest.mark.parametrize(
    ("text", "value"), [("", None), ("null", None), ("[]", []), ('{"a": [1.5]}', {"a": [1.5]})]
)
def test_valid_json_is_parsed(text: str, value: Any) -> None:
    assert JsonField(required=False).clean(text) == value


def test_each_value_is_validated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Django asks a field for its value dozens of times, and the text may be long."""
    judged: list[str] = []
    monkeypatch.setattr(module, "_find_json_error", judged.append)
    for _ in range(2):
        field = deepcopy(JsonField())
        for _ in range(3):
            assert field.clean("[1]") == [1]
    assert judged == ["[1]", "[1]"]
