"""`webhooks_apikey`: create, list and revoke REST API keys."""

from datetime import timedelta
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.utils import timezone

from ...actions.access.actor import EVENTS_WRITE, PERMISSIONS, SCOPES, operator
from ...actions.access.api_keys import create_api_key, revoke_api_key
from ...actions.access.visible import visible_api_keys
from ...actions.endpoints.advice import get_case_warnings
from ...core.text.trimming import trim
from ...core.text.untrusted import escape_unprintable
from ...models import ApiKey
from ..base import DatabaseCommand

ACTOR = operator("command", "webhooks_apikey")
# The events that a key creates reach the platform's endpoints and listeners like the project's own.
CUSTOMER_PERMISSIONS = tuple(name for name in PERMISSIONS if name != EVENTS_WRITE)


class Command(DatabaseCommand):
    """`create` prints only the key to stdout, so that scripts can capture it."""

    help = "Create, list and revoke REST API keys."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the create, list and revoke subcommands."""
        subparsers = parser.add_subparsers(dest="verb", required=True, metavar="create|list|revoke")
        create = subparsers.add_parser("create", help="Create a key. It is shown only once.")
        create.add_argument("--scope", required=True, help="One of platform, partner:ID or tenant:ID.")
        create.add_argument(
            "--permission",
            type=trim,
            action="append",
            dest="permissions",
            metavar="NAME",
            help=f"A permission to grant. Can be repeated. Default: {' '.join(CUSTOMER_PERMISSIONS)}, and "
            f"{EVENTS_WRITE} for the platform scope.",
        )
        create.add_argument("--environment", type=trim, default="live", help="Either live (default) or test.")
        create.add_argument("--name", type=trim, default="", help="A name that describes the key's purpose.")
        create.add_argument("--days", type=int, help="The number of days until the key expires.")
        subparsers.add_parser("list", help="List all keys, newest first.")
        revoke = subparsers.add_parser("revoke", help="Revoke a key permanently.")
        revoke.add_argument("id", type=trim, help="The key ID (key_…), as shown by the list subcommand.")

    def handle(self, *args: Any, verb: str, **options: Any) -> None:
        """Run the subcommand."""
        {"create": self._create, "list": self._list, "revoke": self._revoke}[verb](options)

    def _create(self, options: dict[str, Any]) -> None:
        scope, _, scope_id = options["scope"].partition(":")
        scope = trim(scope)
        # The platform scope takes no ID. The other scopes require an ID.
        if scope not in SCOPES or (scope == "platform") != (not scope_id):
            raise CommandError("--scope must be platform, partner:ID or tenant:ID")
        days = options["days"]
        if days is not None and not 1 <= days <= 36_500:
            raise CommandError("--days must be from 1 to 36500")
        default_permissions = PERMISSIONS if scope == "platform" else CUSTOMER_PERMISSIONS
        created = create_api_key(
            ACTOR,
            scope=scope,
            scope_id=scope_id or None,
            permissions=options["permissions"] or default_permissions,
            environment=options["environment"],
            name=options["name"],
            expires_at=None if days is None else timezone.now() + timedelta(days=days),
        )
        self.stderr.write(f"Created {created.api_key.public_id}. Store the key now. It is not shown again.")
        for warning in get_case_warnings(scope, scope_id or None):
            self.stderr.write(escape_unprintable(warning))
        self.stdout.write(created.key)

    def _list(self, options: dict[str, Any]) -> None:
        for row in visible_api_keys(ACTOR).order_by("-pk"):
            self.stdout.write("\t".join(map(escape_unprintable, _format_columns(row))))

    def _revoke(self, options: dict[str, Any]) -> None:
        row = revoke_api_key(ACTOR, options["id"])
        self.stderr.write(f"Revoked {row.public_id}.")


def _format_columns(api_key: ApiKey) -> list[str]:
    state = "revoked" if api_key.revoked_at else "active"
    if api_key.expires_at and api_key.expires_at <= timezone.now():
        state = "expired"
    scope = api_key.scope if api_key.scope_id is None else f"{api_key.scope}:{api_key.scope_id}"
    last_use = "never used" if api_key.last_used_at is None else f"used {api_key.last_used_at:%Y-%m-%d}"
    return [
        api_key.public_id,
        state,
        scope,
        api_key.environment,
        " ".join(api_key.permissions),
        last_use,
        api_key.name,
    ]
