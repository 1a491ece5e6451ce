"""The validation error that core modules raise, and shared validators."""

from .text.texts import MaybeLazy, translatable


class InvalidValue(ValueError):
    """An invalid value.

    Attributes:
        path: The location of the value, or an empty string for the whole input.
        message: The reason, which never contains a secret.
        nearest: The closest valid value, if there is one.
    """

    def __init__(self, path: str, message: MaybeLazy, *, nearest: object = None) -> None:
        super().__init__(path, message)
        self.path = path
        # A project's destination can pass a lazy translation.
        self.message = message if isinstance(message, str) else str(message)
        self.nearest = nearest

    def __str__(self) -> str:
        return f"{self.path}: {self.message}" if self.path else self.message


def check_number(path: str, value: object, low: float, high: float) -> float:
    """Validate that a value is a JSON number from `low` to `high`, and return it as a float.

    The range check also rejects NaN. It precedes the conversion, which could overflow for a huge integer.
    """
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise InvalidValue(path, translatable("must be a number"))
    if not low <= value <= high:
        nearest = high if value > high else low
        message = translatable("must be from {low} to {high}", low=f"{low:.12g}", high=f"{high:.12g}")
        raise InvalidValue(path, message, nearest=nearest)
    return float(value)


def check_choice(path: str, value: object, choices: tuple[str, ...]) -> str:
    """Validate that `value` is one of the allowed strings."""
    if not isinstance(value, str) or value not in choices:
        raise InvalidValue(path, f"must be one of {', '.join(choices)}")
    return value
