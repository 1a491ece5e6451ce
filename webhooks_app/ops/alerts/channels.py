"""The email and chat channels for alerts. Each channel has a short timeout, so it cannot block a worker."""

from collections.abc import Collection
from contextlib import closing, suppress
from dataclasses import replace
from json import dumps
from typing import Any, Protocol
from urllib.parse import urlsplit

from django.core import mail
from django.urls import NoReverseMatch, get_resolver, reverse

from ...conf import current
from ...conf.site_urls import build_site_url
from ...core.chat.responses import MIN_RESPONSE_BYTES, find_chat_target, interpret_response
from ...core.monitoring.alerts import escape_for_chat, split_for_chat
from ...core.states import AttemptResult
from ...destinations.network import get_net_options
from ...net.request import Request
from ...net.transport import build_transport
from .emails import TIMEOUT_SECONDS, send_email


class Channel(Protocol):
    """An alert channel."""

    def __call__(self, subject: str, text: str, links: Collection[str] = ()) -> None:
        """Send a message, or raise an exception. `links` are the lines of `text` that are trusted URLs."""


class ChatDeliveryError(Exception):
    """The chat service did not accept a message."""


def get_channels() -> dict[str, Channel]:
    """Return the configured alert channels by name."""
    settings = current()
    chat: dict[str, Channel] = {"chat": _send_chat} if settings.ALERT_SECRET_URL else {}
    return {**chat, "mail": _send_email} if settings.ALERT_EMAILS else chat


def admin_url(name: str, *args: Any) -> str:
    """Return the absolute URL of an admin page, or "" without SITE_URL or if no admin site has the page."""
    if not current().SITE_URL:
        return ""
    # A worker has no request from which to identify the admin site, so it tries every admin site, starting
    # with the default site.
    for namespace in ("admin", *get_resolver().app_dict.get("admin", ())):
        with suppress(NoReverseMatch):
            return build_site_url(reverse(f"{namespace}:{name}", args=args))
    return ""


def _format_overview_link() -> str:
    url = admin_url("app_list", "webhooks_app")
    return f"\n\n{url}" if url else ""


def _send_email(subject: str, text: str, links: Collection[str] = ()) -> None:
    send_email(mail.EmailMessage(subject, text + _format_overview_link(), to=list(current().ALERT_EMAILS)))


def _send_chat(subject: str, text: str, links: Collection[str] = ()) -> None:
    for part in split_for_chat(escape_for_chat(text, links) + _format_overview_link()):
        _post_to_chat(part)


def _post_to_chat(text: str) -> None:
    url = current().ALERT_SECRET_URL or ""
    result = call_operator_url(url, json_body=dumps({"text": text}).encode())
    if target := find_chat_target(url, "raw"):
        result = interpret_response(target, result)
    if not result.ok:
        raise ChatDeliveryError(f"{result.error} {result.http_status or ''}".strip())


def call_operator_url(url: str, *, method: str = "POST", json_body: bytes = b"") -> AttemptResult:
    """Send a request to a URL from the settings."""
    request = Request(
        url=url,
        method=method,
        headers=(("Content-Type", "application/json"),) if json_body else (),
        body=json_body,
        connect_timeout=TIMEOUT_SECONDS / 2,
        total_timeout=TIMEOUT_SECONDS,
        reply_bytes=MIN_RESPONSE_BYTES if json_body else 0,
    )
    options = get_net_options()
    # The server may have a private address. Allow it for this request only, not for endpoints.
    host = urlsplit(url).hostname or ""
    rules = replace(options.rules, ports=range(1, 65_536), allow_hosts=(host,), deny_hosts=())
    with closing(build_transport(replace(options, rules=rules))) as transport:
        return transport.post(request)
