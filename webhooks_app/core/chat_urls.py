"""Recognize and mask the webhook URLs of chat services. Anyone who knows such a URL can post messages."""

import hashlib
import re
from typing import Final
from urllib.parse import parse_qs, urlsplit

MASK: Final = "/***"
_MIN_TOKEN_LENGTH: Final = 16
_MASKED_URL: Final = re.compile(r"[^/]+//[^/]+/\*\*\*[0-9a-f]{12}")


def _compile_url_pattern(host: str, path: str) -> re.Pattern[str]:
    return re.compile(rf"https://(?:{host})\.?(?::\d+)?/{path}", re.IGNORECASE | re.ASCII)


_SLACK_HOST: Final = r"hooks\.slack(?:-gov)?\.com"
_DISCORD_HOST: Final = r"(?:ptb\.|canary\.)?discord(?:app)?\.com"
_DISCORD_PATH: Final = r"api/(?:v\d+/)?webhooks/"
_URL_PATTERN_BY_FORMAT: Final = {
    "slack": _compile_url_pattern(_SLACK_HOST, "services/"),
    "discord": _compile_url_pattern(_DISCORD_HOST, _DISCORD_PATH + r"[^/?]+/[^/?]+/?(?:\?|$)"),
    "teams": _compile_url_pattern(r"(?:[\w-]+\.webhook|outlook)\.office(?:365)?\.(?:com|us)", "webhook"),
}
# Slack's workflow triggers and Discord's compatibility URLs are also secret, but they do not accept the
# bodies of the `slack` and `discord` formats.
_OTHER_SECRET_URLS: Final = (
    _compile_url_pattern(_SLACK_HOST, ""),
    _compile_url_pattern(_DISCORD_HOST, _DISCORD_PATH),
)
_WORKFLOW_URL: Final = _compile_url_pattern(
    r"[\w.-]+\.(?:logic\.azure|api\.powerplatform)\.(?:com|us)", "(?:workflows|powerautomate)/"
)


def detect_chat_format(url: str) -> str | None:
    """Return the format that a chat service's URL needs, or None for other URLs.

    Teams workflows have the same URLs as other Power Automate flows, so all of them count as Teams.
    """
    if _WORKFLOW_URL.match(url):
        return "teams"
    return next((name for name, pattern in _URL_PATTERN_BY_FORMAT.items() if pattern.match(url)), None)


def is_secret_url(url: str) -> bool:
    """Return whether a URL is a chat service's credential, regardless of the endpoint's format."""
    return any(pattern.match(url) for pattern in (*_URL_PATTERN_BY_FORMAT.values(), *_OTHER_SECRET_URLS))


def request_confirmation(url: str) -> str:
    """Add `wait=true` to a Discord URL, and return other URLs unchanged.

    Without this parameter, Discord reports success even if it fails to save the message.
    """
    parts = urlsplit(url)
    if detect_chat_format(url) != "discord" or "wait" in parse_qs(parts.query):
        return url
    return parts._replace(query=f"{parts.query}&wait=true".lstrip("&")).geturl()


def mask_url(url: str) -> str:
    """Replace a valid URL's path and query with a short hash, which distinguishes it from other URLs."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}{MASK}{hashlib.sha256(url.encode()).hexdigest()[:12]}"


def is_masked(url: str) -> bool:
    """Return whether a URL is a result of `mask_url()`."""
    return _MASKED_URL.fullmatch(url) is not None


def find_url_tokens(url: str) -> tuple[str, ...]:
    """Return the parts of a secret URL that a stored response must not contain."""
    parts = urlsplit(url)
    pieces = re.split("[/&=]", f"{parts.path}&{parts.query}")
    return tuple(piece for piece in pieces if len(piece) >= _MIN_TOKEN_LENGTH) or (parts.path, parts.query)
