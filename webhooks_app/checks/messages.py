"""Construction of system check messages."""

from django.core.checks import CheckMessage, Error, Warning


def build_message(short_id: str, text: str, hint: str) -> CheckMessage:
    """Return an error if `short_id` starts with E, and otherwise a warning."""
    level = Error if short_id.startswith("E") else Warning
    return level(text, hint=hint, id=f"webhooks_app.{short_id}")
