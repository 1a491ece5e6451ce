"""Apply the defaults of the chat formats, and encrypt their URLs.

A chat format posts events as messages to a service such as Slack. The URL of such a service contains its
credential, so it is a secret URL. A secret URL is stored encrypted in `Endpoint.sealed_url`, and
`Endpoint.url` holds a masked form that is safe to display.
"""

from collections.abc import Iterator, Mapping
from dataclasses import asdict
from typing import Any, Final

from ...core.chat.limits import DEFAULT_RATES, find_limited_service, is_default_rate
from ...core.chat.responses import find_chat_target
from ...core.chat.urls import detect_chat_format, is_masked, is_secret_url, mask_url
from ...core.formats.chat import CHAT_FORMATS
from ...core.http.queries import MASK
from ...core.retries.rate import parse_rate
from ...core.text.texts import translatable
from ...core.validation import InvalidValue
from ...destinations.config import MAX_STORED_URL_LENGTH
from ...destinations.encryption import encrypt_credential
from ...destinations.extensions import get_formats
from ...destinations.network import parse_stored_url
from ...exceptions import InvalidRequest
from ...models import Attempt, Endpoint

_BATCH_SIZE: Final = 500


def apply_chat_defaults(url: object, data: Mapping[str, Any]) -> dict[str, Any]:
    """Fill in a new endpoint's rate limit if it has the URL and the format of a chat service."""
    values = dict(data)
    service = find_limited_service(url, values["format"]) if isinstance(url, str) else None
    if service and values["rate_limit"] is None:
        values["rate_limit"] = asdict(DEFAULT_RATES[service])
    return values


def apply_service_change(endpoint: Endpoint, changes: Mapping[str, Any]) -> Mapping[str, Any]:
    """Add the rate limit that `changes` imply for an endpoint without a limit of its own.

    That is the default of a new chat service, or no limit if the endpoint stops posting to chat.
    """
    url = str(changes.get("url", endpoint.url))
    format_name = str(changes.get("format", endpoint.format))
    if find_chat_target(url, format_name) is None and has_default_rate(endpoint):
        return {"rate_limit": None, **changes}
    service = find_limited_service(url, format_name)
    previous_service = find_limited_service(endpoint.url, endpoint.format)
    if service is None or service is previous_service:
        return changes
    try:
        stored_rate = parse_rate(endpoint.rate_limit)
        # A form submits the stored limit even if the user did not change it.
        is_changed = parse_rate(changes.get("rate_limit", endpoint.rate_limit)) != stored_rate
    except InvalidValue:  # The validation of the fields reports it.
        return changes
    is_default = stored_rate is None or (previous_service and is_default_rate(previous_service, stored_rate))
    if is_changed or not is_default:
        return changes
    return {**changes, "rate_limit": asdict(DEFAULT_RATES[service])}


def has_default_rate(endpoint: Endpoint) -> bool:
    """Return whether the endpoint posts to a chat service, with a rate that the app chooses for that."""
    target = find_chat_target(endpoint.url, endpoint.format)
    try:
        rate = parse_rate(endpoint.rate_limit)
    except InvalidValue:
        return False
    if target is None or rate is None:
        return False
    # At another URL, such as a proxy's, the format does not show which kind of Teams URL the rate came from.
    services = [service for service in DEFAULT_RATES if service.format_name == target.service.format_name]
    return any(is_default_rate(service, rate) for service in services)


def is_current_url(endpoint: Endpoint, url: object) -> bool:
    """Return whether unvalidated input is the endpoint's URL. A secret URL can be masked or complete."""
    if url == endpoint.url:
        return True
    try:
        return bool(endpoint.sealed_url) and isinstance(url, str) and mask_url(url) == endpoint.url
    except ValueError:
        return False


def resolve_url_change(endpoint: Endpoint, changes: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return validated `changes` with the format that a chat service's URL needs.

    If `changes` contains the endpoint's current secret URL, the URL is replaced with its masked form. It then
    equals `endpoint.url` and does not count as a change.
    """
    url = changes["url"]
    if is_current_url(endpoint, url):
        return {**changes, "url": endpoint.url}
    chat_format = choose_chat_format(url, endpoint.format)
    return {"format": chat_format, **changes} if chat_format else changes


def choose_chat_format(url: str, previous_format: str | None = None) -> str | None:
    """Return the format that a new URL selects if the caller names none, or None to keep the usual one."""
    # A flow's URL need not lead to Teams, so it replaces only a chat format. Nothing replaces "raw".
    is_chat = previous_format in CHAT_FORMATS or (is_secret_url(url) and previous_format != "raw")
    return detect_chat_format(url) if is_chat else None


def build_url_columns(public_id: str, url: str, format_name: str) -> dict[str, Any]:
    """Return the columns that store a validated URL. Raise InvalidRequest if it is a masked URL.

    A URL is encrypted if it is a chat service's credential, or if its format has secret URLs.
    """
    if url.endswith(f"?{MASK}"):
        raise InvalidRequest([("url", "has a masked query string; send the complete URL")])
    if is_masked(url):
        raise InvalidRequest(
            [("url", translatable("is masked; paste the complete URL from your chat service"))]
        )
    body_format = get_formats().get(format_name)
    has_secret_url = body_format is not None and body_format.has_secret_url and url.lower().startswith("http")
    if has_secret_url or is_secret_url(url):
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
    attempts = Attempt.objects.all()
    exposed = attempts.filter(endpoint=endpoint, url=url.partition("?")[0][:MAX_STORED_URL_LENGTH])
    masked = endpoint.url[:MAX_STORED_URL_LENGTH]
    while ids := list(exposed.exclude(url=masked).values_list("pk", flat=True)[:_BATCH_SIZE]):
        attempts.filter(pk__in=ids).update(url=masked)


def get_chat_warnings(url: str, format_name: str) -> Iterator[str]:
    """Yield a warning if a chat service would not understand the endpoint's format."""
    chat_format = detect_chat_format(url)
    if chat_format and format_name not in (chat_format, "raw"):
        yield translatable(
            'To post messages to {service}, set the format to "{name}".',
            service=CHAT_FORMATS[chat_format].label,
            name=chat_format,
        )
