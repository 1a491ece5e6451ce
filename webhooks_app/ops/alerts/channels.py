"""Where operators are told something: by mail and in their chat. Neither waits for longer than seconds."""

from collections.abc import Collection
from contextlib import closing, suppress
from dataclasses import replace
from json import dumps
from typing import Any, Final, Protocol
from urllib.parse import urlsplit

from django.core import mail
from django.urls import NoReverseMatch, get_resolver, reverse

from ...conf import current
from ...core.alerts import for_chat, split_for_chat
from ...destinations.network import net_options
from ...net.request import Request
from ...net.transport import build_transport

SECONDS: Final = 10.0


class Tell(Protocol):
    """An alert channel."""

    def __call__(self, subject: str, text: str, links: Collection[str] = ()) -> None:
        """Send a message, or raise an exception. `links` are the lines of `text` that are trusted URLs."""


class NotTaken(Exception):
    """The chat did not take a message."""


def places() -> dict[str, Tell]:
    """Return where people want to be told, by name."""
    settings = current()
    chat: dict[str, Tell] = {"chat": _chat} if settings.ALERT_SECRET_URL else {}
    return {**chat, "mail": _mail} if settings.ALERT_EMAILS else chat


def admin_url(name: str, *args: Any) -> str:
    """Return the absolute URL of an admin page, or "" without SITE_URL or an admin site that has it."""
    site = current().SITE_URL
    if not site:
        return ""
    # A worker has no request to identify the admin site, so each site is tried, the default one first.
    for namespace in ("admin", *get_resolver().app_dict.get("admin", ())):
        with suppress(NoReverseMatch):
            return site.rstrip("/") + reverse(f"{namespace}:{name}", args=args)
    return ""


def _link() -> str:
    url = admin_url("app_list", "webhooks_app")
    return f"\n\n{url}" if url else ""


def _mail(subject: str, text: str, links: Collection[str] = ()) -> None:
    # From Django 6.1 on, which deprecates what was before.
    mailer: Any = mail.mailers.default if hasattr(mail, "mailers") else mail.get_connection()
    if getattr(mailer, "timeout", SECONDS) is None:
        mailer.timeout = SECONDS  # without EMAIL_TIMEOUT, Django waits for ever
    mailer.send_messages([mail.EmailMessage(subject, text + _link(), to=list(current().ALERT_EMAILS))])


def _chat(subject: str, text: str, links: Collection[str] = ()) -> None:
    for part in split_for_chat(for_chat(text, links) + _link()):
        _post_to_chat(part)


def _post_to_chat(text: str) -> None:
    url = current().ALERT_SECRET_URL or ""
    request = Request(
        url=url,
        headers=(("Content-Type", "application/json"),),
        body=dumps({"text": text}).encode(),
        connect_timeout=SECONDS / 2,
        total_timeout=SECONDS,
        reply_bytes=0,
    )
    options = net_options()
    # The operator's own address may be private, which is no reason to open it to customers.
    host = urlsplit(url).hostname or ""
    rules = replace(options.rules, ports=range(1, 65_536), allow_hosts=(host,), deny_hosts=())
    with closing(build_transport(replace(options, rules=rules))) as transport:
        result = transport.post(request)
    if not result.ok:
        raise NotTaken(f"{result.error} {result.http_status or ''}".strip())
