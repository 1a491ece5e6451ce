"""Create the demo's database tables and credentials."""

import secrets
from dataclasses import dataclass

from django.contrib.auth import get_user_model
from django.core.management import call_command

from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key

USER = "admin"


@dataclass(frozen=True, slots=True)
class Login:
    """The admin password and the API key. The database stores only their hashes."""

    password: str
    key: str


def create_login() -> Login:
    """Run the migrations, then create a superuser and a platform API key."""
    call_command("migrate", verbosity=0, interactive=False)
    password = secrets.token_urlsafe(9)
    get_user_model().objects.create_superuser(USER, "", password)
    actor = operator("command", "webhooks_demo")
    created = create_api_key(actor, scope="platform", permissions=PERMISSIONS, name="demo")
    return Login(password, created.key)
