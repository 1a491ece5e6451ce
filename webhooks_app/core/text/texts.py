"""Messages that keep their template and parameters, so that a page can translate them later."""

from collections.abc import Mapping


class Text(str):
    """An English message that remembers how it was formatted.

    Attributes:
        form: The format string, which is also the gettext message ID. Empty if the message has no parameters.
        parts: The parameters of the format string.
    """

    form = ""
    parts: Mapping[str, object] = {}

    def with_params(self, **parts: object) -> "Text":
        """Return a copy of the message, formatted with these parameters."""
        form = self.form or str(self)
        message = Text(form.format(**parts))
        message.form, message.parts = form, parts
        return message

    def with_note(self, note: str) -> "Text":
        """Return a copy that ends with a note for developers. A page translates it without the note."""
        message = Text(f"{self} ({note})")
        message.form = self.form or str(self)
        message.parts = self.parts
        return message


def translatable(form: str, **parts: object) -> Text:
    """Mark a message for translation and format it in English, as in `translatable("{n} left", n=5)`."""
    return Text(form).with_params(**parts) if parts else Text(form)
