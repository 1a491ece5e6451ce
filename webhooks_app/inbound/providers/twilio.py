"""Twilio signs the public URL and the sorted form fields. For JSON, the URL contains the body's digest.

The event type is the status of the message or call, such as `delivered`, `undelivered` or `completed`.
For other Twilio products, the type comes from another field, as listed in TYPE_PREFIXES.
"""

from hashlib import sha256
from urllib.parse import parse_qsl, urlsplit, urlunsplit

from ...core.json.slices import array_items
from ...core.providers import RequestRejected
from .base import (
    InboundRequest,
    Provider,
    ProviderEvent,
    compute_fingerprint,
    constant_time_equal,
    get_string,
    hmac_base64,
    make_event,
    parse_leniently,
)

SIGNATURE_HEADER, SETTINGS_HEADER = "x-twilio-signature", "x-twilio-webhooks-signature-settings"
IDEMPOTENCY_HEADER = "i-twilio-idempotency-token"
STATUS_FIELDS = ("MessageStatus", "SmsStatus", "CallStatus")
# The first of these fields that is present gives the event type. The prefixes keep a failed recording, for
# example, from reaching the handlers for failed messages.
TYPE_PREFIXES = {
    **dict.fromkeys(
        (*STATUS_FIELDS, "EventType", "StatusCallbackEvent", "StreamEvent", "TranscriptionEvent"), ""
    ),
    "TranscriptionStatus": "transcription.",
    "RecordingStatus": "recording.",
    "AnsweredBy": "answered_by.",
    "UsageCategory": "usage.",
    "Level": "debugger.",
    "type": "",
}
# The form is parsed before it is verified, so its size must be limited.
MAX_FIELDS = 1_000
EMPTY_TWIML = '<?xml version="1.0" encoding="UTF-8"?><Response/>'
DEFAULT_PORTS = {"https": 443, "http": 80}


def _verify_request(secret: str, request: InboundRequest) -> bool:
    signature = request.headers[SIGNATURE_HEADER]
    is_sha256 = "algorithm=HMAC_SHA256" in request.headers.get(SETTINGS_HEADER, "")
    digest = dict(parse_qsl(urlsplit(request.url).query)).get("bodySHA256")
    if digest is None:
        fields = "".join(name + value for name, value in sorted(set(_parse_form(request))))
    elif constant_time_equal(sha256(request.body).hexdigest(), digest):
        fields = ""
    else:
        raise RequestRejected("the body does not match bodySHA256")
    algorithm = "sha256" if is_sha256 else "sha1"
    key = secret.encode()
    urls = (variant for url in request.urls for variant in _get_port_variants(url))
    return any(
        constant_time_equal(hmac_base64(key, (url + fields).encode(), algorithm), signature) for url in urls
    )


def _get_port_variants(url: str) -> tuple[str, ...]:
    """Return the URL with and without its port, because Twilio products differ in which one they sign."""
    parts = urlsplit(url)
    if parts.port is not None:
        return (url, urlunsplit(parts._replace(netloc=parts.hostname or "")))
    return (url, urlunsplit(parts._replace(netloc=f"{parts.netloc}:{DEFAULT_PORTS[parts.scheme]}")))


def _parse_form(request: InboundRequest) -> list[tuple[str, str]]:
    return parse_qsl(request.body.decode(), keep_blank_values=True, max_num_fields=MAX_FIELDS)


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    query = parse_qsl(urlsplit(request.url).query, keep_blank_values=True, errors="surrogateescape")
    is_json = bool(dict(query).get("bodySHA256"))
    data = parse_leniently(request.body) if is_json else dict(_parse_form(request))
    if isinstance(data, list) and any(get_string(item, "type") for item in data):
        # Event Streams sends an array of CloudEvents.
        return [
            make_event(get_string(item, "id"), get_string(item, "type"), body)
            for item, body in zip(data, array_items(request.body), strict=True)
        ]
    types = (prefix + value for name, prefix in TYPE_PREFIXES.items() if (value := get_string(data, name)))
    idempotency_token = request.headers.get(IDEMPOTENCY_HEADER, "")
    fingerprint = "" if idempotency_token else compute_fingerprint(query)
    return [ProviderEvent(idempotency_token, next(types, ""), request.body, fingerprint)]


def _build_response(request: InboundRequest) -> str:
    """Return an empty TwiML document, which is the XML response that Twilio expects.

    Products such as Conversations, which send an `EventType` and no status, expect JSON and get no body.
    """
    form = dict(_parse_form(request))
    return "" if "EventType" in form and form.keys().isdisjoint(STATUS_FIELDS) else EMPTY_TWIML


TWILIO = Provider(
    verify=_verify_request,
    events=_parse_events,
    headers=(SIGNATURE_HEADER, SETTINGS_HEADER, IDEMPOTENCY_HEADER),
    id_headers=(IDEMPOTENCY_HEADER,),
    signs_url=True,
    signs_query=True,
    respond=_build_response,
    response_type="text/xml",
)
