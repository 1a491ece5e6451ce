"""Apply the defaults of the chat formats, and encrypt their URLs."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from ... import conf
from ...core.chat_urls import detect_chat_format, is_masked, is_secret_url, mask_url
from ...core.formats.chat import CHAT_FORMATS
from ...core.texts import say
from ...destinations.config import MAX_STORED_URL_LENGTH
from ...destinations.encryption import encrypt_credential
from ...destinations.extensions import get_formats
from ...destinations.network import parse_stored_url
from ...exceptions import InvalidRequest
from ...models import Attempt, Endpoint

_BURST: Final = 4
_BATCH_SIZE: Final = 500


def apply_chat_defaults(url: object, data: Mapping[str, Any]) -> dict[str, Any]:
    """Fill in a new endpoint's rate limit if it has the URL and the format of a chat service."""
    values = dict(data)
    name = detect_chat_format(url) if isinstance(url, str) else None
    if name and values["format"] == name and values["rate_limit"] is None:
        values["rate_limit"] = {"per_second": CHAT_FORMATS[name].per_second, "burst": _BURST}
    return values


def resolve_url_change(endpoint: Endpoint, changes: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return validated `changes` with the format that a chat endpoint's new URL needs.

    If the current secret URL is submitted again, it is replaced with its masked form and so is not a change.
    """
    url = changes["url"]
    if url == endpoint.url or (endpoint.sealed_url and mask_url(url) == endpoint.url):
        return {**changes, "url": endpoint.url}
    name = detect_chat_format(url)
    return {"format": name, **changes} if name and endpoint.format in CHAT_FORMATS else changes


def build_url_columns(
    public_id: str, url: str, format_name: str, *, was_secret: bool = False
) -> dict[str, Any]:
    """Return the columns that store a validated URL. Raise InvalidRequest if it is a masked URL.

    The host alone does not make a URL secret, because API clients that use other formats read it back.
    """
    if is_masked(url):
        raise InvalidRequest([("url", say("is masked; paste the complete URL from your chat service"))])
    body_format = get_formats().get(format_name)
    has_secret_url = body_format is not None and body_format.has_secret_url and url.lower().startswith("http")
    if has_secret_url or (was_secret and is_secret_url(url)):
        return {"url": mask_url(url), "sealed_url": encrypt_credential(public_id, "url", url)}
    return {"url": url, "sealed_url": None}


def mask_attempt_urls(endpoint: Endpoint, url: str) -> None:
    """Mask `url` in earlier attempts if it has just become the endpoint's secret URL."""
    if (
        not endpoint.sealed_url
        or is_masked(url)
        or parse_stored_url(url) is None
        or mask_url(url) != endpoint.url
    ):
        return
    attempts = Attempt.objects.using(conf.current().DATABASE)
    exposed = attempts.filter(endpoint=endpoint, url=url.partition("?")[0][:MAX_STORED_URL_LENGTH])
    masked = endpoint.url[:MAX_STORED_URL_LENGTH]
    while ids := list(exposed.exclude(url=masked).values_list("pk", flat=True)[:_BATCH_SIZE]):
        attempts.filter(pk__in=ids).update(url=masked)


def get_chat_warnings(url: str, format_name: str) -> Iterator[str]:
    """Yield a warning if a chat service would not understand the endpoint's format."""
    name = detect_chat_format(url)
    if name and format_name not in (name, "raw"):
        yield say(
            'To post messages to {service}, set the format to "{name}".',
            service=CHAT_FORMATS[name].label,
            name=name,
        )
