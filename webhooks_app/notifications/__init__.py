"""Emails that notify an endpoint's owner of failures.

`thread` sends them from a worker, along with the operator's alerts and the heartbeat, which are in `ops`.
"""

from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass

__all__ = ["OwnerContact"]


@dataclass(frozen=True, slots=True)
class OwnerContact:
    """A return value for the OWNER_EMAILS function.

    Attributes:
        emails: The recipients. If it is empty, no email is sent.
        language: The language of the message. The default is LANGUAGE_CODE.
        portal_url: The page that embeds the portal. The default is the endpoint's portal page under SITE_URL.
    """

    emails: Iterable[str]
    _: KW_ONLY
    language: str | None = None
    portal_url: str | None = None
