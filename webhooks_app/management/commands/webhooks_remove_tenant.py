"""`webhooks_remove_tenant`: remove the access, endpoints and payloads of a customer that has left."""

from typing import Any

from django.core.management.base import CommandParser

from ...actions.access.actor import operator
from ...tenants import preview_removal, remove_tenant
from ..base import DatabaseCommand, run_job

ACTOR = operator("command", "webhooks_remove_tenant")
NOTHING_FOUND = "This tenant has nothing to remove. Check its ID, which is case-sensitive."


class Command(DatabaseCommand):
    """Prints what it removed, and waits for the erasure. Without --yes, it only counts."""

    help = "Revoke a tenant's API keys and portal links, delete its endpoints and erase its payloads."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the tenant and the confirmation option."""
        parser.add_argument("tenant", help="The tenant's ID.")
        parser.add_argument("--yes", action="store_true", help="Remove the tenant. The default is a dry run.")

    def handle(self, *args: Any, tenant: str, yes: bool, **options: Any) -> None:
        """Count the tenant's objects, or remove them and wait for the erasure to finish."""
        if not yes:
            counts = preview_removal(tenant, actor=ACTOR)
            if all(count == 0 for count in counts.values()):
                self.stdout.write(NOTHING_FOUND)
                return
            found = ", ".join(
                f"{'many' if count is None else count} {name}" for name, count in counts.items()
            )
            self.stdout.write(f"found: {found}; run again with --yes to remove them")
            return
        removal = remove_tenant(tenant, actor=ACTOR)
        self.stdout.write(f"{removal.api_keys} API keys and {removal.portal_links} portal links revoked")
        self.stdout.write(f"{removal.topic_subscriptions} topic subscriptions paused")
        self.stdout.write(f"{removal.endpoints} webhooks deleted")
        payload_count = run_job(removal.job).done
        self.stdout.write(f"{payload_count} payloads removed")
        if not any(
            (
                payload_count,
                removal.api_keys,
                removal.portal_links,
                removal.topic_subscriptions,
                removal.endpoints,
            )
        ):
            self.stderr.write(NOTHING_FOUND)
