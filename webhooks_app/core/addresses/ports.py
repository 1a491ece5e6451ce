"""Lists of allowed ports, which have thousands of entries for some hosted brokers."""

from functools import cached_property, lru_cache


class Ports(tuple[int, ...]):
    """A tuple that is hashed and searched in constant time, because requests do both."""

    @cached_property
    def _members(self) -> frozenset[int]:
        return frozenset(self)

    @cached_property
    def _hash(self) -> int:
        return super().__hash__()

    def __contains__(self, port: object) -> bool:
        return port in self._members

    def __hash__(self) -> int:
        return self._hash


@lru_cache(maxsize=64)
def prepend_ports(first: tuple[int, ...], others: tuple[int, ...], *, skip: int = 0) -> Ports:
    """Return `first`, followed by `others` without its first `skip` ports."""
    return Ports((*first, *others[skip:]))
