"""Counts that were cut short."""


class LowerBound(int):
    """A count that stopped at a limit, so that the true number can be higher. Pages show it with a "+".

    Arithmetic returns a plain `int`.
    """

    __slots__ = ()

    def __bool__(self) -> bool:
        """Return True even for 0, because there may be something to work on."""
        return True


def is_uncounted(count: object) -> bool:
    """Return whether a count stopped before it found anything, so that it has no number to show."""
    return isinstance(count, LowerBound) and count == 0


def get_count_suffix(count: object) -> str:
    """Return the sign that follows a count if it is a lower bound."""
    return "+" if isinstance(count, LowerBound) else ""
