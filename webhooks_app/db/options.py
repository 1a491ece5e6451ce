"""Change the options of one connection without losing later changes of the project's settings."""

from collections import ChainMap
from collections.abc import Iterator, Mapping
from typing import Any

from django.db import connections


def override_options(
    connection: Any, *, defaults: Mapping[str, Any], overrides: Mapping[str, Any] | None = None
) -> Any:
    """Return a `settings_dict` that always shows the project's current settings, such as a new password.

    The project's OPTIONS take precedence over `defaults`, and `overrides` take precedence over both. Writing
    to the result does not affect other connections.
    """
    return ChainMap({}, _CurrentSettings(connection, defaults, overrides or {}))  # type: ignore[arg-type]


class _CurrentSettings(Mapping[str, Any]):
    def __init__(self, connection: Any, defaults: Mapping[str, Any], overrides: Mapping[str, Any]) -> None:
        self._alias = connection.alias
        self._initial: Mapping[str, Any] = connection.settings_dict
        # A custom backend can give its connections settings of their own.
        self._is_from_project = self._initial is connections.settings.get(self._alias)
        self._defaults = defaults
        self._overrides = overrides

    def _get_settings(self) -> Mapping[str, Any]:
        return (
            connections.settings.get(self._alias, self._initial) if self._is_from_project else self._initial
        )

    def __getitem__(self, key: str) -> Any:
        value = self._get_settings()[key]
        return {**self._defaults, **value, **self._overrides} if key == "OPTIONS" else value

    def __iter__(self) -> Iterator[str]:
        return iter(self._get_settings())

    def __len__(self) -> int:
        return len(self._get_settings())
