"""The payload formats, signature schemes and policies that a form offers."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import Final

from ... import conf
from ...core.formats.chat import CHAT_FORMATS
from ...destinations.broker import Broker
from ...destinations.extensions import get_formats, get_schemes

# These serve agents, and receivers that were written for another sender or for an older specification. The
# portal hides them by default.
_SPECIAL_FORMATS: Final = frozenset({"a2a", "mcp", "django-webhook", "django-webhook2"})
_SPECIAL_SCHEMES: Final = frozenset({"v1a", "svix", "django-webhook"})
# These need an HTTP request.
_HTTP_FORMATS: Final = frozenset({"a2a", "mcp", *CHAT_FORMATS})
_HTTP_SCHEMES: Final = frozenset({"rfc9421", "rfc9421-es256"})


@dataclass(frozen=True, slots=True)
class Offer:
    """The names that a form offers. None offers all."""

    formats: Collection[str] | None = None
    schemes: Collection[str] | None = None
    policies: Collection[str] | None = None

    def restrict_to(self, broker: Broker | None) -> Offer:
        """Return the choices that apply to a broker, or all of them for an HTTP endpoint."""
        if broker is None:
            return self
        formats = set(select_offered(get_formats(), self.formats, ())) - _HTTP_FORMATS
        if not broker.supports_binary_mode:
            formats.discard("cloudevents-binary")
        schemes = set(select_offered(get_schemes(), self.schemes, ())) - _HTTP_SCHEMES
        return replace(self, formats=formats, schemes=schemes)


def get_portal_offer() -> Offer:
    """Return the choices that the project offers to its customers."""
    settings = conf.current()
    return Offer(
        formats=settings.PORTAL_FORMATS or get_formats().keys() - _SPECIAL_FORMATS,
        schemes=settings.PORTAL_SCHEMES or get_schemes().keys() - _SPECIAL_SCHEMES,
        policies=settings.PORTAL_POLICIES and (settings.DEFAULT_POLICY, *settings.PORTAL_POLICIES),
    )


def select_offered(
    names: Iterable[str], offered: Collection[str] | None, in_use: Collection[str]
) -> list[str]:
    """Return the names that are offered, and those that the endpoint already uses."""
    return [name for name in names if offered is None or name in offered or name in in_use]
