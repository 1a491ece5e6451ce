"""Form input that is kept from an earlier link session until the same account opens a new link.

The draft is stored in a signed cookie, because Django's session is not available in a cross-site iframe.
"""

from typing import Final, NamedTuple

from django.core import signing
from django.http import HttpRequest, HttpResponse

from . import embedding
from .visit import Account

COOKIE: Final = "webhooks_portal_draft"
MAX_AGE_SECONDS: Final = 24 * 3600
# Browsers discard cookies of more than 4,096 bytes.
MAX_COOKIE_LENGTH: Final = 3_900


class LinkDraft(NamedTuple):
    """The path of a form and its URL-encoded input."""

    path: str
    form: str


def sign_draft(draft: LinkDraft, account_digest: str) -> str:
    """Return a cookie value that is valid only for this account, or "" if the draft is too large."""
    value = signing.dumps(draft, salt=f"{COOKIE}:{account_digest}", compress=True)
    return value if len(value) <= MAX_COOKIE_LENGTH else ""


def load_draft(request: HttpRequest, account: Account) -> LinkDraft | None:
    """Return the browser's draft, unless it has expired or belongs to another account."""
    value = request.COOKIES.get(COOKIE, "")
    try:
        return LinkDraft(*signing.loads(value, salt=f"{COOKIE}:{account.digest}", max_age=MAX_AGE_SECONDS))
    except signing.BadSignature:
        return None


def store_draft(request: HttpRequest, response: HttpResponse, value: str) -> None:
    """Store a signed draft in the browser. An empty value deletes the draft."""
    embedding.set_cookie(request, response, COOKIE, value, max_age=MAX_AGE_SECONDS if value else 0)
