"""Who else can change an endpoint while its form is open. Each returns a function that applies changes."""

import json

from django.contrib.auth.models import User
from django.test import Client

from tests.support.api.client import Api
from tests.support.pages.admin import fields_of, settings_url
from tests.support.pages.rows import OPERATOR
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key


def log_in_second_user():
    client = Client()
    client.force_login(User.objects.get_or_create(username="sam@acme", is_staff=True, is_superuser=True)[0])

    def edit(endpoint, changes):
        path = settings_url(endpoint.pk)
        typed = {
            name: value if isinstance(value, str) else json.dumps(value) for name, value in changes.items()
        }
        assert client.post(path, fields_of(client.get(path).text, **typed)).status_code == 302

    return edit


def create_rest_client():
    api = Api(create_api_key(OPERATOR, scope="platform", permissions=PERMISSIONS).key)

    def edit(endpoint, changes):
        assert api.patch(f"/webhooks/{endpoint.public_id}", changes).status_code == 200

    return edit


OTHER_EDITORS = {"second user": log_in_second_user, "REST update": create_rest_client}
