"""Fields whose choices depend on the settings."""

from collections.abc import Callable, Iterable
from typing import Any

from .fields import Choice


class ConfiguredChoice(Choice):
    """A choice field that loads its choices when they are used, instead of at import time."""

    def __init__(self, load_choices: Callable[[], Iterable[str]], **options: Any) -> None:
        self._load_choices = load_choices
        super().__init__(choices=(), **options)

    def _get_configured_choices(self) -> dict[str, str]:
        return {name: name for name in self._load_choices()}

    def _set_configured_choices(self, choices: object) -> None:
        """Ignore the choices that `ChoiceField.__init__()` assigns, but set the attributes that DRF reads."""
        self.grouped_choices: dict[str, str] = {}
        self.choice_strings_to_values: dict[str, str] = {}

    choices = property(_get_configured_choices, _set_configured_choices)
