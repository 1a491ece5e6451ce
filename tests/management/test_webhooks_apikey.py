"""`webhooks_apikey` prints only the key to stdout, and other messages to stderr."""

import pytest
from django.db import connection

from tests.support.api.client import Api
from tests.support.commands import run
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import authenticate
from webhooks_app.models import ApiKey, AuditEntry

pytestmark = pytest.mark.django_db

COMMAND = "webhooks_apikey"


def test_create_prints_only_the_key():
    result = run(COMMAND, "create", "--scope", "platform")
    assert result.out.count("\n") == 1
    actor = authenticate(result.out.strip())
    assert (actor.scope, actor.environment, actor.permissions) == ("platform", "live", frozenset(PERMISSIONS))
    assert result.out.strip() not in result.err
    assert AuditEntry.objects.get().actor_id == COMMAND


@pytest.mark.parametrize("scope", ["tenant:a", "partner:p"])
def test_default_key_of_a_customer_cannot_create_events(scope):
    key = run(COMMAND, "create", "--scope", scope).out.strip()
    assert authenticate(key).permissions == set(PERMISSIONS) - {"events:write"}
    response = Api(key).post("/events", {"type": "order.shipped", "data": {}, "tenant_id": "a"})
    assert response.json()["details"]["required"] == ["events:write"]


def test_create_takes_scope_permissions_environment_name_and_days():
    arguments = "--scope tenant:a:b --permission events:write --permission mail:read --environment test"
    result = run(COMMAND, "create", *arguments.split(), "--name", "the shop", "--days", "7")
    actor = authenticate(result.out.strip())
    assert (actor.scope, actor.scope_id, actor.environment) == ("tenant", "a:b", "test")
    assert actor.permissions == {"events:write", "mail:read"}
    row = ApiKey.objects.get()
    assert row.name == "the shop"
    assert (row.expires_at - row.created_at).days in {6, 7}


@pytest.mark.parametrize(
    "arguments",
    [
        ["--scope", "tenant"],
        ["--scope", "platform:x"],
        ["--scope", "galaxy"],
        ["--scope", "platform", "--permission", "all"],
        ["--scope", "platform", "--environment", "stage"],
        ["--scope", "platform", "--days", "0"],
        [],
    ],
)
def test_invalid_arguments_print_no_key(arguments):
    result = run(COMMAND, "create", *arguments)
    assert result.code == 1
    assert result.fault
    assert result.out == ""
    assert not ApiKey.objects.exists()


@pytest.mark.parametrize("scope", ["tenant", "tenant:", "partner:", "platform:x", "galaxy", ""])
def test_invalid_scope_error_uses_the_option_syntax(scope):
    assert (
        run(COMMAND, "create", "--scope", scope).fault == "--scope must be platform, partner:ID or tenant:ID"
    )


def test_list_shows_states_and_no_hash():
    for scope in ("platform", "tenant:acme", "partner:umbrella"):
        run(COMMAND, "create", "--scope", scope)
    first = ApiKey.objects.order_by("pk").first()
    run(COMMAND, "revoke", first.public_id)
    lines = run(COMMAND, "list").out.splitlines()
    assert [line.split("\t")[1:3] for line in lines] == [
        ["active", "partner:umbrella"],
        ["active", "tenant:acme"],
        ["revoked", "platform"],
    ]
    assert first.sha256 not in "".join(lines)


def test_revoke():
    key = run(COMMAND, "create", "--scope", "platform").out.strip()
    public_id = ApiKey.objects.get().public_id
    assert run(COMMAND, "revoke", public_id).code == 0
    assert authenticate(key) is None
    assert run(COMMAND, "revoke", "key_unknown").code == 1


@pytest.mark.parametrize(
    ("command", "table"), [((COMMAND, "list"), "apikey"), (("webhooks_run",), "endpoint")], ids=str
)
def test_missing_migrations_are_reported(command: tuple[str, ...], table: str):
    with connection.cursor() as cursor:
        cursor.execute(f"ALTER TABLE webhooks_app_{table} RENAME TO elsewhere")
    assert "run manage.py migrate" in run(*command).fault
