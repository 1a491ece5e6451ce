"""Recognize and mask the webhook URLs of chat services. Anyone who knows such a URL can post messages."""

import hashlib
import re
from enum import StrEnum
from typing import Final
from urllib.parse import parse_qs, urlsplit

MASK: Final = "/***"
_MIN_TOKEN_LENGTH: Final = 16
_MASKED_URL: Final = re.compile(r"[^/]+//[^/]+/\*\*\*[0-9a-f]{12}")


class ChatService(StrEnum):
    """A kind of chat URL. Each kind has its own errors and rate limits."""

    SLACK = "slack"
    DISCORD = "discord"
    TEAMS_CONNECTOR = "teams_connector"
    TEAMS_WORKFLOW = "teams_workflow"

    @property
    def format_name(self) -> str:
        """The name of the service's body format."""
        return self.value.partition("_")[0]

    @property
    def label(self) -> str:
        """The service's name for people."""
        return self.format_name.title()


def _compile_url_pattern(host: str, path: str) -> re.Pattern[str]:
    return re.compile(rf"https://(?:{host})\.?(?::\d+)?/{path}", re.IGNORECASE | re.ASCII)


_SLACK_HOST: Final = r"hooks\.slack(?:-gov)?\.com"
_DISCORD_HOST: Final = r"(?:ptb\.|canary\.)?discord(?:app)?\.com"
_DISCORD_PATH: Final = r"api/(?:v\d+/)?webhooks/"
_CONNECTOR_HOST: Final = r"(?:[\w-]+\.webhook|outlook)\.office(?:365)?\.(?:com|us)"
_WORKFLOW_HOST: Final = r"[\w.-]+\.(?:logic\.azure|api\.powerplatform)\.(?:com|us)"
_MASKED_PATH: Final = r"\*\*\*"
_URL_PATTERN_BY_SERVICE: Final = {
    ChatService.SLACK: _compile_url_pattern(_SLACK_HOST, f"(?:services/|{_MASKED_PATH})"),
    ChatService.DISCORD: _compile_url_pattern(_DISCORD_HOST, f"(?:{_DISCORD_PATH}|{_MASKED_PATH})"),
    ChatService.TEAMS_CONNECTOR: _compile_url_pattern(_CONNECTOR_HOST, f"(?:webhook|{_MASKED_PATH})"),
    ChatService.TEAMS_WORKFLOW: _compile_url_pattern(
        _WORKFLOW_HOST, f"(?:workflows/|powerautomate/|{_MASKED_PATH})"
    ),
}
# Discord also has URLs that accept the bodies of Slack and GitHub.
_DISCORD_MESSAGE_URL: Final = _compile_url_pattern(_DISCORD_HOST, _DISCORD_PATH + r"[^/?]+/[^/?]+/?(?:\?|$)")
# Slack's workflow triggers are also secret, but they do not accept the bodies of the `slack` format.
_ANY_SLACK_URL: Final = _compile_url_pattern(_SLACK_HOST, "")


def detect_service(url: str) -> ChatService | None:
    """Return the chat service of a URL, which can be masked, or None for other URLs.

    Teams workflows have the same URLs as other Power Automate flows, so all of them count as Teams.
    """
    for service, pattern in _URL_PATTERN_BY_SERVICE.items():
        if pattern.match(url):
            return service
    return None


def detect_chat_format(url: str) -> str | None:
    """Return the format that a chat service's URL needs, or None for masked and other URLs."""
    service = None if is_masked(url) else detect_service(url)
    if service is None or (service is ChatService.DISCORD and not _DISCORD_MESSAGE_URL.match(url)):
        return None
    return service.format_name


def is_secret_url(url: str) -> bool:
    """Return whether a URL is a chat service's credential, regardless of the endpoint's format."""
    service = None if is_masked(url) else detect_service(url)
    return service not in (None, ChatService.TEAMS_WORKFLOW) or _ANY_SLACK_URL.match(url) is not None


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
    # A workflow's only credential is its signature. Its errors quote the ID in the path.
    if detect_service(url) is ChatService.TEAMS_WORKFLOW and (signatures := parse_qs(parts.query).get("sig")):
        return tuple(signatures)
    pieces = re.split("[/&=]", f"{parts.path}&{parts.query}")
    return tuple(piece for piece in pieces if len(piece) >= _MIN_TOKEN_LENGTH) or (parts.path, parts.query)
