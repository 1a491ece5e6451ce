"""A portal link can name its user."""

import uuid

import pytest
from django.contrib.auth.models import AnonymousUser, User
from django.db import connections
from django.test import Client

from tests.support.api import rows
from webhooks_app import Actor, create_portal_link, revoke_portal_links
from webhooks_app.actions.access.portal_links import create_link
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import ApiKey, AuditEntry

from .browsing import read_forms
from .links import MANAGE, enter


@pytest.mark.parametrize("user", [7, "auth0|7", uuid.UUID(int=7)])
def test_audit_log_names_the_user(user):
    url = f"/portal/{rows.endpoint('acme').public_id}/"
    AuditEntry.objects.all().delete()
    client, _ = enter(create_portal_link("acme", permissions=MANAGE, user=user).url)
    pause = next(form for form in read_forms(client.get(url).text, url) if form.url.endswith("pause/"))
    client.post(pause.url, pause.values)
    assert list(AuditEntry.objects.order_by("pk").values_list("action", "actor_kind", "actor_id")) == [
        ("portal_link.created", "user", str(user)),
        ("webhook.paused", "user", str(user)),
    ]


def test_user_gets_only_the_permissions_of_the_link(admin_user):
    client, _ = enter(create_portal_link("acme", user=admin_user).url)
    assert client.get("/portal/add/").status_code == 403


def test_only_the_users_own_links_are_revoked():
    jo = User.objects.create(username="jo")
    sessions = [enter(create_portal_link(tenant, user=jo).url)[0] for tenant in ("acme", "birch")]
    unopened = create_portal_link("acme", user=jo, environment="test")
    # This is the link that the user would get from the REST API, to pass on to someone else.
    shared = create_link(Actor("user", str(jo.pk), "tenant", "acme", permissions=set(MANAGE)))
    others = [
        enter(create_portal_link("acme", user="kim").url)[0],
        enter(create_portal_link("acme").url)[0],
        enter(f"/portal/enter/{shared.token}/")[0],
    ]

    assert revoke_portal_links(user=jo.pk) == 3
    assert [client.get("/portal/").status_code for client in sessions + others] == [403, 403, 200, 200, 200]
    assert Client().get(unopened.url).status_code == 403
    assert AuditEntry.objects.filter(action="portal_link.revoked").count() == 3
    assert revoke_portal_links(user=jo) == 0


@pytest.mark.parametrize("user", [User.from_db("default", ["id"], [7]), 7])
def test_user_of_another_schema_keeps_its_links(monkeypatch, user):
    """With django-tenants, each schema can have its own user 7."""
    create_portal_link("earlier", user="7")
    for schema in ("birch", "acme"):
        monkeypatch.setattr(connections["default"], "schema_name", schema, raising=False)
        create_portal_link(schema, user=user)
    assert revoke_portal_links(user=user) == 2
    assert ApiKey.objects.get(revoked_at=None).scope_id == "birch"


@pytest.mark.parametrize("user", [None, "", "x" * 129, "a\x00", True, AnonymousUser(), User(username="new")])
def test_invalid_user_is_rejected(user):
    for call in (lambda: create_portal_link("acme", user=user), lambda: revoke_portal_links(user=user)):
        with pytest.raises(InvalidRequest) as caught:
            call()
        assert [path for path, _ in caught.value.errors] == ["user"]
    assert not ApiKey.objects.exists()


def test_link_keeps_its_user_without_the_audit_log():
    link = create_portal_link("acme", user="jo")
    AuditEntry.objects.all().delete()
    client, _ = enter(link.url)
    assert client.get("/portal/").status_code == 200
    assert revoke_portal_links(user="jo") == 1
    assert client.get("/portal/").status_code == 403


def test_link_without_a_creator_is_rejected_and_revoked_with_any_users_links():
    unopened = create_portal_link("acme")
    client, _ = enter(create_portal_link("acme", user="jo").url)
    ApiKey.objects.update(creator_kind=None, creator_id=None, is_personal=False)
    assert Client().get(unopened.url).status_code == client.get("/portal/").status_code == 403
    assert revoke_portal_links(user="kim") == 0
    assert not ApiKey.objects.filter(revoked_at=None).exists()
