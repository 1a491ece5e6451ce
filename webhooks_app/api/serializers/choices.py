"""Fields whose choices depend on the settings."""

from collections.abc import Callable, Iterable
from typing import Any

from .fields import Choice


class ConfiguredChoice(Choice):
    """A choice field that loads its choices when they are used, instead of at import time."""

    def __init__(self, load: Callable[[], Iterable[str]], **options: Any) -> None:
        self._load = load
        super().__init__(choices=(), **options)

    def _get_configured_choices(self) -> dict[str, str]:
        return {name: name for name in self._load()}

    def _set_configured_choices(self, choices: object) -> None:
        self.grouped_choices: dict[str, str] = {}
        self.choice_strings_to_values: dict[str, str] = {}

    choices = property(_get_configured_choices, _set_configured_choices)
