"""What authentication has found out about a portal request, for the code that renders its page."""

from dataclasses import dataclass

from django.http import HttpRequest

from ..actions.access.actor import Actor

_ATTRIBUTE = "_webhooks_visit"


@dataclass(slots=True)
class Visit:
    """The portal's state for one request.

    Attributes:
        actor: The tenant or partner whose page is shown, or None if the visitor has not been accepted.
        has_link: Whether the visitor has an active link session.
        draft_form: The URL-encoded input that was kept for this page from an expired link session.
    """

    actor: Actor | None = None
    has_link: bool = False
    draft_form: str | None = None


def get_visit(request: HttpRequest) -> Visit:
    """Return the request's visit, which is empty at first."""
    if not hasattr(request, _ATTRIBUTE):
        setattr(request, _ATTRIBUTE, Visit())
    visit: Visit = getattr(request, _ATTRIBUTE)
    return visit
