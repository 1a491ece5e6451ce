"""Reconstruct an attempt's request for display, and build a curl command that repeats it.

An attempt does not store its whole request. The request is rebuilt from the event, the endpoint's current
settings and the attempt's request summary, which records details such as the method and the header names.
"""

import hashlib
import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from itertools import product
from typing import Any, Final

from django.utils import timezone
from django.utils.safestring import SafeString
from django.utils.translation import gettext, gettext_lazy

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.visible import find_unreadable_responses
from ..actions.deliveries.attempt import (
    REALISTIC_TEST_DATA,
    TEST_EVENT_DATA,
    TEST_EVENT_TYPE,
    render_test_content,
)
from ..actions.endpoints import url_verification
from ..core.batches import join_contents
from ..core.extensions import ExtensionError
from ..core.formats import Content, add_attributes
from ..core.formats.traits import get_traits
from ..core.http.curl_command import format_curl_command
from ..core.http.headers import is_secret
from ..core.http.queries import MASK, mask_query
from ..core.http.request_summary import RequestSummary, parse_summary
from ..core.matching.ownership import belongs_to_owner
from ..core.signing import SigningError
from ..core.text.untrusted import escape_unprintable
from ..destinations import https, signing, stored_signatures
from ..destinations.base import Message, run_steps
from ..destinations.config import EndpointConfig, load_config
from ..destinations.kinds import is_signed
from ..destinations.lookups import CredentialError
from ..destinations.published_types import publish_event_type
from ..destinations.references import resolve_config
from ..event_types import get_event_type
from ..event_types.published import find_valid_example
from ..exceptions import OutOfResources
from ..models import Attempt, Delivery, Endpoint
from ..pipeline.events.payloads import read_payloads
from ..pipeline.work import Payload
from . import texts

_CHANGED_BODY_NOTE: Final = gettext_lazy(
    "The payload rules have changed. This is the body that would be sent now."
)
_BUILT_IN_TEST_DATA: Final = {
    TEST_EVENT_TYPE: (TEST_EVENT_DATA, REALISTIC_TEST_DATA),
    url_verification.EVENT_TYPE: ({"challenge": MASK},),
}
# A header's name and value. The value is None if it is secret or unknown.
Header = tuple[str, str | None]


@dataclass(frozen=True, slots=True)
class RequestPreview:
    """A delivery's body and curl command, each with a note. `command` is "" if it cannot be offered.

    If the event was sent in an array, `batch_body` is that array, unless it cannot be shown.
    """

    body: SafeString | str
    body_note: str = ""
    command: str = ""
    command_note: str = ""
    batch_body: SafeString | str = ""
    batch_note: str = ""


class RequestDisplay:
    """Shows the requests of a delivery, or the test requests of an endpoint if `delivery` is None.

    The caller must check that the user may read the event. If `show_settings` is false, the URL's path and
    the values of all custom headers are hidden. A curl command contains the URL's query string only with
    `show_query`.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        delivery: Delivery | None,
        *,
        show_settings: bool = True,
        show_query: bool = False,
    ) -> None:
        self._endpoint = endpoint
        self._delivery = delivery
        self._show_settings = show_settings
        self._show_query = show_query
        self._config = load_config(endpoint)
        self._content = (
            _render_contents(endpoint, self._config, [delivery], with_cancelled=True)[0] if delivery else None
        )

    def format_head(self, attempt: Attempt) -> str:
        """Return the request line and the headers, with secrets masked."""
        summary = self._get_summary(attempt)
        if not is_signed(attempt.url, self._endpoint.format):
            return escape_unprintable(texts.host(attempt.url))
        message, signatures = self._build_message(attempt, summary), _parse_signatures(attempt)
        headers: Sequence[Header]
        if self._config.is_http:
            first_line = f"{summary.method} {self._format_url(attempt)}"
            custom_headers = self._list_custom_headers(
                summary.header_names, are_values_known=self._is_unedited_since(attempt)
            )
            headers = self._list_headers(message, signatures, custom_headers)
        else:
            first_line = texts.host(attempt.url)
            headers = (
                *signing.build_webhook_headers(self._config, message, signatures),
                *message.content.headers,
            )
        lines = [f"{name}: {MASK if value is None else value}" for name, value in headers if value != ""]
        return "\n".join(map(escape_unprintable, [first_line, *lines]))

    def describe_omissions(self, attempt: Attempt) -> str:
        """Return how `format_head()` can differ from the request that was sent, or "" if it does not."""
        if not is_signed(attempt.url, self._endpoint.format):
            return ""
        summary = parse_summary(attempt.request_summary)
        if summary is None:
            return gettext("These headers were not recorded. They are estimated from the current settings.")
        if not attempt.signature:
            return gettext("The signature of this attempt is not stored.")
        if summary.header_names and not self._is_unedited_since(attempt):
            return gettext("The endpoint was edited after this attempt, so custom header values are hidden.")
        return ""

    def preview(self, actor: Actor, attempts: Sequence[Attempt], *, may_sign: bool) -> RequestPreview | None:
        """Return the body and the curl command, or None if the event is no longer stored.

        Args:
            attempts: The delivery's attempts, newest first.
            may_sign: Whether to give the command a new signature instead of the last stored one.
        """
        if self._content is None:
            return None
        preview = _preview_body(self._content.body)
        attempt = next((each for each in attempts if each.body_sha256), None)
        if attempt is None or not self._config.is_http:
            return preview
        is_same_body = _has_digest(self._content, attempt)
        if not is_same_body:
            preview = replace(preview, body_note=str(_CHANGED_BODY_NOTE))
        message = self._build_message(attempt, self._get_summary(attempt))
        if attempt.batch_id is not None:
            array = self._rebuild_array(actor, attempt)
            preview = _add_batch(preview, attempt, array)
            if array is None:
                return preview
            message = replace(message, content=array)
        return self._add_command(preview, attempt, message, may_sign=may_sign, is_same_body=is_same_body)

    def preview_test(self, attempt: Attempt, *, may_sign: bool = False) -> RequestPreview | None:
        """Return the body and the curl command of a test. See `preview()` for `may_sign`.

        Return None for any other attempt, and if the body cannot be rebuilt.
        """
        content = self._render_test(attempt)
        if content is None:
            return None
        is_same_body = _has_digest(content, attempt)
        note = "" if is_same_body else str(_CHANGED_BODY_NOTE)
        if note and attempt.event_type == url_verification.EVENT_TYPE:
            note = gettext("The challenge is a random value that is not stored.")
        message = self._build_message(attempt, self._get_summary(attempt))
        preview = _preview_body(message.content.body, note)
        if not self._config.is_http:
            return preview
        return self._add_command(preview, attempt, message, may_sign=may_sign, is_same_body=is_same_body)

    def _add_command(
        self,
        preview: RequestPreview,
        attempt: Attempt,
        message: Message,
        *,
        may_sign: bool,
        is_same_body: bool,
    ) -> RequestPreview:
        if not self._show_settings or self._endpoint.deleted_at:
            return preview
        is_forged = attempt.trigger == Attempt.Trigger.FORGED
        forged_note = gettext("Like the test, this command has an invalid signature.") if is_forged else ""
        config = self._config.with_invalid_keys() if may_sign and is_forged else self._config
        if may_sign and (command := self._build_signed_command(config, message)):
            note = gettext(
                "Most servers accept this signature for five minutes. Reload the page for a new one."
            )
            return replace(preview, command=command, command_note=forged_note or note)
        # Otherwise, reuse the attempt's stored signature. That is not possible if the signature contains "…",
        # which marks a part that was truncated or omitted for security.
        is_complete = attempt.signature and attempt.request_summary and "…" not in attempt.signature
        if not (is_complete and is_same_body and self._is_unedited_since(attempt)):
            return preview
        note = gettext(
            "Most servers reject signatures older than five minutes. Resend the event to get a new signature."
        )
        if attempt.is_test:
            note = gettext(
                "Most servers reject signatures older than five minutes. Send another test to get a new one."
            )
        command = self._build_command(message, _parse_signatures(attempt))
        return replace(preview, command=command, command_note=forged_note or note)

    def _render_test(self, attempt: Attempt) -> Content | None:
        if not (attempt.is_test and attempt.body_sha256):
            return None
        # A project can register a built-in type too, and give it an example of its own.
        name = attempt.event_type
        candidates: list[Any] = list(_BUILT_IN_TEST_DATA.get(name, ()))
        # An attempt does not record the version that its example was sent in.
        versions: list[int | None] = [None]
        if registered_type := get_event_type(name):
            if registered_type.version > 1:
                versions += publish_event_type(registered_type).available_versions
            example = registered_type.example or {}
            candidates.append(example)
            if (valid_example := find_valid_example(registered_type)) not in (None, example):
                candidates.append(valid_example)
        contents = []
        for version, data in product(versions, candidates):
            with suppress(ValueError):  # This includes ExtensionError.
                contents.append(render_test_content(self._config, attempt, data, version))
        return max(contents, key=lambda content: _has_digest(content, attempt), default=None)

    def _rebuild_array(self, actor: Actor, attempt: Attempt) -> Content | None:
        """Return the body of a batch, or None if any of its events has changed, is gone or is hidden."""
        rows = Attempt.objects.filter(batch_id=attempt.batch_id, created_at=attempt.created_at)
        members = list(rows.select_related("delivery").order_by("batch_position"))
        deliveries = [member.delivery for member in members if member.delivery]
        if len(deliveries) != attempt.batch_size or find_unreadable_responses(actor, members):
            return None
        # An erased event still has a body if its outbox was unreachable during the erasure.
        rendered = _render_contents(self._endpoint, self._config, deliveries, with_cancelled=False)
        contents = []
        for member, content in zip(members, rendered, strict=True):
            # An intermediate failure has no digest.
            if content is None or (member.body_sha256 and not _has_digest(content, member)):
                return None
            contents.append(content)
        return join_contents(contents)

    def _build_signed_command(self, config: EndpointConfig, message: Message) -> str:
        message = replace(message, timestamp=int(timezone.now().timestamp()))
        try:
            # Resolve any references to an external secret store.
            if config.secret_scope is not None:
                config = run_steps(resolve_config(config, message.timestamp), https.transport().post)
            signatures = signing.sign_message(config, message)
        except CredentialError, ExtensionError, OutOfResources, SigningError:
            return ""
        # The signatures of a custom scheme are never shown, because they can contain the secret itself.
        # `serialize_signatures()` replaces them with "…".
        has_custom_scheme = ": …" in stored_signatures.serialize_signatures(signatures)
        return "" if has_custom_scheme else self._build_command(message, signatures)

    def _build_command(self, message: Message, signatures: signing.Headers) -> str:
        custom_headers = self._list_custom_headers(
            [name for name, _ in self._config.headers], are_values_known=True
        )
        headers = self._list_headers(replace(message, traceparent=None), signatures, custom_headers)
        # `sealed_url` holds an encrypted URL. Such a URL is a credential, so the command must not contain it.
        is_hidden = self._endpoint.sealed_url or ("?" in self._endpoint.url and not self._show_query)
        url = None if is_hidden else self._endpoint.url
        return format_curl_command(self._config.method, url, headers, message.content.body)

    def _is_unedited_since(self, attempt: Attempt) -> bool:
        """Return whether the endpoint has not been edited since the attempt."""
        return self._endpoint.updated_at <= attempt.created_at

    def _get_summary(self, attempt: Attempt) -> RequestSummary:
        """Return the attempt's stored request summary, or an estimate from the current settings."""
        started_at = attempt.created_at - timedelta(milliseconds=attempt.duration_ms)
        header_names = tuple(name for name, _ in self._config.headers)
        estimate = RequestSummary(int(started_at.timestamp()), self._config.method, header_names)
        return parse_summary(attempt.request_summary) or estimate

    def _format_url(self, attempt: Attempt) -> str:
        if not self._show_settings:
            return texts.host(attempt.url)
        if not self._is_unedited_since(attempt):
            return attempt.url
        # Use the endpoint's URL, because the attempt stores only the start of a long URL.
        return mask_query(self._endpoint.url)

    def _build_message(self, attempt: Attempt, summary: RequestSummary) -> Message:
        message_id = attempt.event_id
        if self._delivery is not None:
            options = self._config.format_options_at(self._delivery.created_at.timestamp())
            message_id = get_traits(options.format).get_message_id(
                attempt.event_id, attempt.event_type, self._config.public_id
            )
        # If the body is not available, the media type is known only for the default format, `envelope`.
        placeholder_content = Content(b"") if self._endpoint.format == "envelope" else Content(b"", "")
        content = self._content or self._render_test(attempt) or placeholder_content
        is_array = attempt.batch_id is not None
        return Message(
            event_id=attempt.batch_public_id or message_id,
            event_type=attempt.event_type,
            content=join_contents([content]) if is_array else content,
            is_array=is_array,
            attempt_id=attempt.public_id,
            number=attempt.number,
            timestamp=summary.timestamp,
            traceparent=summary.traceparent,
            is_test=summary.is_test,
            challenge=MASK if summary.is_challenge else "",
        )

    def _list_custom_headers(self, header_names: Sequence[str], *, are_values_known: bool) -> list[Header]:
        visible_values = {
            header["name"]: header.get("value")
            for header in self._endpoint.headers
            if are_values_known
            and self._show_settings
            and not is_secret(header["name"], header.get("secret"))
        }
        oauth_headers: list[Header] = (
            [("Authorization", None)] if are_values_known and self._config.oauth else []
        )
        return [*((name, visible_values.get(name)) for name in header_names), *oauth_headers]

    def _list_headers(
        self, message: Message, signatures: signing.Headers, custom_headers: list[Header]
    ) -> list[Header]:
        built_in = https.build_request_headers(replace(self._config, headers=()), message, signatures)
        reserved = {name.lower() for name, _ in built_in}
        return [*built_in, *((name, value) for name, value in custom_headers if name.lower() not in reserved)]


def _parse_signatures(attempt: Attempt) -> signing.Headers:
    lines = (line.partition(": ") for line in stored_signatures.format_signature_headers(attempt.signature))
    return tuple((name, value) for name, _, value in lines)


def _has_digest(content: Content, attempt: Attempt) -> bool:
    return bytes(attempt.body_sha256 or b"") == hashlib.sha256(content.body).digest()


def _preview_body(body: bytes, note: str = "") -> RequestPreview:
    try:
        body.decode()
    except UnicodeDecodeError:  # A project's own format can be binary, but a clipboard holds text.
        note = note or gettext("This body is not UTF-8 text, so a copy of it does not match the signature.")
    return RequestPreview(texts.render_request_body(body), note)


def _add_batch(preview: RequestPreview, attempt: Attempt, array: Content | None) -> RequestPreview:
    note = gettext("This event was number {position} of {count} in a batch.").format(
        position=(attempt.batch_position or 0) + 1, count=attempt.batch_size
    )
    if array is None:
        reason = gettext(
            "The whole request cannot be shown, because one of its events is unavailable or has changed."
        )
        return replace(preview, batch_note=f"{note} {reason}")
    return replace(preview, batch_note=note, batch_body=texts.render_request_body(array.body))


def _render_contents(
    endpoint: Endpoint, config: EndpointConfig, deliveries: Sequence[Delivery], *, with_cancelled: bool
) -> list[Content | None]:
    """Return each body with only the fields that the endpoint may receive, or None if it is not stored."""
    event_ids = [delivery.event_id for delivery in deliveries]
    payloads = read_payloads(conf.current().DATABASE, event_ids, with_cancelled=with_cancelled)
    owned = {
        key: payload
        for key, payload in payloads.items()
        if belongs_to_owner(endpoint, payload, is_about_endpoint=payload.about_endpoint_id == endpoint.pk)
    }
    return [_render_content(config, delivery, owned.get(delivery.event_id)) for delivery in deliveries]


def _render_content(config: EndpointConfig, delivery: Delivery, payload: Payload | None) -> Content | None:
    if payload is None:
        return None
    try:
        content = payload.content(config.format_options_at(delivery.created_at.timestamp()))
    except ExtensionError, ValueError:
        return None
    return add_attributes(content, json.loads(delivery.dead_letter)) if delivery.dead_letter else content
