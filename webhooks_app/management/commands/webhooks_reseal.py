"""`webhooks_reseal`: re-encrypt all secrets with the first master key."""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.endpoints.secrets import reencrypt_secrets
from ..base import DatabaseCommand

EXIT_DECRYPTION_FAILED = 1
EXIT_UNFINISHED = 3


class Command(DatabaseCommand):
    """Exits with status 0 when complete, 1 if a value cannot be decrypted, or 3 if --limit was reached."""

    help = "Re-encrypt all secrets with the first key in MASTER_KEYS, so that older keys can be removed."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the limit and batch size options."""
        parser.add_argument(
            "--limit",
            type=int,
            help="Stop after re-encrypting this many values. The next run resumes from there.",
        )
        parser.add_argument("--batch", type=int, default=500, help="Values per batch. Default: 500.")

    def handle(self, *args: Any, limit: int | None, batch: int, **options: Any) -> None:
        """Re-encrypt the values, reporting progress after each batch."""
        if batch < 1 or (limit is not None and limit < 1):
            raise CommandError("--limit and --batch must be at least 1")
        reencrypted_count = 0
        while True:
            result = reencrypt_secrets(
                limit=batch if limit is None else min(batch, limit - reencrypted_count)
            )
            reencrypted_count += result.done
            self.stderr.write(f"{reencrypted_count} resealed, {result.remaining} remain")
            # Stop if the batch made no progress, if only undecryptable values remain, or at --limit.
            if not result.done or result.remaining == result.failed or reencrypted_count == limit:
                break
        # In the output, "do not open" counts the values that cannot be decrypted.
        self.stdout.write(
            f"resealed: {reencrypted_count}, remaining: {result.remaining}, do not open: {result.failed}"
        )
        if result.failed:
            message = (
                "Some values cannot be decrypted with any key in MASTER_KEYS. Run webhooks_doctor for "
                "details."
            )
            raise CommandError(message, returncode=EXIT_DECRYPTION_FAILED)
        if result.remaining:
            raise CommandError(
                "Some values still use an older key. Run the command again to continue.",
                returncode=EXIT_UNFINISHED,
            )
