"""Twilio: HMAC of the public URL and the sorted form fields; of a JSON body the URL has the digest.

The type is what became of a message or call: `delivered`, `undelivered`, `completed`.
"""

from collections.abc import Mapping
from hashlib import sha256
from urllib.parse import parse_qsl, urlsplit, urlunsplit

from .base import Incoming, Provider, ProviderEvent, fingerprint_of, hmac_base64, is_same

SIGNATURE, SETTINGS = "x-twilio-signature", "x-twilio-webhooks-signature-settings"
REPEATED = "i-twilio-idempotency-token"
STATUSES = ("MessageStatus", "SmsStatus", "CallStatus")
# Anybody can send very many, which take long to read.
MAX_FIELDS = 1_000
EMPTY_TWIML = '<?xml version="1.0" encoding="UTF-8"?><Response/>'
PORTS = {"https": 443, "http": 80}


def _is_genuine(secret: str, request: Incoming) -> bool:
    is_sha256 = "algorithm=HMAC_SHA256" in request.headers.get(SETTINGS, "")
    digest = dict(parse_qsl(urlsplit(request.url).query)).get("bodySHA256")
    if digest is None:
        fields = "".join(name + value for name, value in sorted(set(_form(request))))
    elif is_same(sha256(request.body).hexdigest(), digest):
        fields = ""
    else:
        return False
    given, algorithm = request.headers[SIGNATURE], "sha256" if is_sha256 else "sha1"
    key, urls = secret.encode(), [variant for url in request.urls for variant in _urls(url)]
    return any(is_same(hmac_base64(key, (url + fields).encode(), algorithm), given) for url in urls)


def _urls(url: str) -> tuple[str, ...]:
    """Return the URL as it may have been signed: some products add the port, others leave it out."""
    parts = urlsplit(url)
    if parts.port is not None:
        return (url, urlunsplit(parts._replace(netloc=parts.hostname or "")))
    return (url, urlunsplit(parts._replace(netloc=f"{parts.netloc}:{PORTS[parts.scheme]}")))


def _form(request: Incoming) -> list[tuple[str, str]]:
    return parse_qsl(request.body.decode(), keep_blank_values=True, max_num_fields=MAX_FIELDS)


def _events(request: Incoming) -> list[ProviderEvent]:
    query = parse_qsl(urlsplit(request.url).query, keep_blank_values=True, errors="surrogateescape")
    form = {} if dict(query).get("bodySHA256") else dict(_form(request))
    status = next((form[name] for name in STATUSES if name in form), "")
    token = request.headers.get(REPEATED, "")
    return [ProviderEvent(token, status, request.body, "" if token else fingerprint_of(query))]


def _matches_stored(request: Incoming, event: ProviderEvent, body: bytes, headers: Mapping[str, str]) -> bool:
    """Compare the signatures, which cover the query string that version 0.2.0 did not store."""
    return headers.get(SIGNATURE) == request.headers[SIGNATURE]


def _answer(request: Incoming) -> str:
    """Return empty TwiML, except to products such as Conversations that send an `EventType` and use JSON."""
    form = dict(_form(request))
    return "" if "EventType" in form and form.keys().isdisjoint(STATUSES) else EMPTY_TWIML


TWILIO = Provider(
    is_genuine=_is_genuine,
    events=_events,
    headers=(SIGNATURE, SETTINGS, REPEATED),
    id_headers=(REPEATED,),
    signs_query=True,
    matches_stored=_matches_stored,
    answer=_answer,
    response_type="text/xml",
)
