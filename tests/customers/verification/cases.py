"""What the tests expect the page to offer, and how they read a key from it."""

import re
from html import unescape

_HMAC = ("v1", "svix", "sha256", "django-webhook")
OFFERED_SCHEMES = {
    **dict.fromkeys(("Django", "Flask", "FastAPI"), (*_HMAC, "v1a", "v2a", "rfc9421", "rfc9421-es256")),
    **dict.fromkeys(("Express", "Next.js", "Go", "Spring Boot", "PHP", "Rails"), (*_HMAC, "v1a", "v2a")),
    # .NET has no Ed25519.
    "ASP.NET Core": (*_HMAC, "rfc9421-es256"),
}


def read_key(page):
    """Return the new secret or public key that the page shows."""
    return unescape(re.search(r'class="wh-once">(.+?)</pre>', page)[1])
