"""Rates that fit the limits of the chat services. `docs/howto/chat.md` lists the sources.

A bucket allows `burst + per_second * seconds` requests in any period, which must fit each of the limits.
"""

from typing import Final

from ..retries.rate import Rate
from .urls import ChatService, detect_service

DEFAULT_RATES: Final = {
    ChatService.SLACK: Rate(1, 4),  # 1 per second, with short bursts.
    ChatService.DISCORD: Rate(0.4, 4),  # 5 in 2 seconds, and 30 in a minute.
    ChatService.TEAMS_CONNECTOR: Rate(0.02, 3),  # 4 in a second, 150 in two hours, and 1,800 in a day.
    ChatService.TEAMS_WORKFLOW: Rate(0.06, 4),  # 25 in 300 seconds.
}
# Other rates that a stored endpoint can have as its default, by format.
_EARLIER_DEFAULT_RATES: Final = {"discord": Rate(0.5, 4), "teams": Rate(2, 4)}

# Discord allows 50 requests per second from one IP address, across all of its host names.
DISCORD_SHARED_RATE: Final = Rate(25, 20)
DISCORD_HOSTS: Final = frozenset(
    f"{prefix}{domain}" for prefix in ("", "ptb.", "canary.") for domain in ("discord.com", "discordapp.com")
)


def find_limited_service(url: str, format_name: object) -> ChatService | None:
    """Return the service whose default rate applies. That requires both its URL and its format."""
    service = detect_service(url)
    return service if service and service.format_name == format_name else None


def is_default_rate(service: ChatService, rate: Rate) -> bool:
    """Return whether a stored rate is one that the app chooses for this service."""
    return rate in (DEFAULT_RATES[service], _EARLIER_DEFAULT_RATES.get(service.format_name))
