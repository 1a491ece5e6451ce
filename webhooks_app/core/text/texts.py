"""Messages that keep their template and parameters, so that a page can translate them later."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from django.utils.functional import Promise

# An alias is evaluated lazily, so signatures that use it can be inspected without importing Django.
type MaybeLazy = str | Promise


class Text(str):
    """An English message that remembers how it was formatted.

    Attributes:
        form: The format string, which is also the gettext message ID. Empty if the message has no parameters.
        parts: The parameters of the format string.
    """

    form = ""
    parts: Mapping[str, object] = {}

    def with_params(self, **parts: object) -> Text:
        """Return a copy of the message, formatted with these parameters."""
        form = self.form or str(self)
        message = Text(form.format(**parts))
        message.form, message.parts = form, parts
        return message

    def with_note(self, note: str) -> Text:
        """Return a copy that ends with a note for developers. A page translates it without the note."""
        message = Text(f"{self} ({note})")
        message.form = self.form or str(self)
        message.parts = self.parts
        return message


class TimeText(str):
    """A time in English, as a parameter of a message. A page formats `at` in its own language instead."""

    at: datetime


def translatable(form: str, **parts: object) -> Text:
    """Mark a message for translation and format it in English, as in `translatable("{n} left", n=5)`."""
    return Text(form).with_params(**parts) if parts else Text(form)


def describe_time(at: datetime) -> TimeText:
    """Return a time such as "4 Jan 2027 15:30 UTC"."""
    text = TimeText(f"{at.day} {at:%b %Y %H:%M %Z}")
    text.at = at
    return text


def join_texts(sentences: Sequence[Text]) -> Text:
    """Join sentences with spaces, so that a page can still translate each one."""
    parts = {f"sentence_{index}": sentence for index, sentence in enumerate(sentences)}
    return Text(" ".join(f"{{{name}}}" for name in parts)).with_params(**parts)
