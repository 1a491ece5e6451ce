"""Construction of system check messages."""

from django.core.checks import CheckMessage, Error, Info, Warning

_LEVELS = {"E": Error, "W": Warning, "I": Info}


def build_message(short_id: str, text: str, hint: str) -> CheckMessage:
    """Return a message at the level that the first letter of `short_id` stands for."""
    return _LEVELS[short_id[0]](text, hint=hint, id=f"webhooks_app.{short_id}")
