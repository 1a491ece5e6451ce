"""The Google Pub/Sub destination: `pubsub://pubsub.googleapis.com/projects/shop/topics/orders`.

Google's client libraries are not used, because they open their own connections and look for this server's
credentials. The endpoint's service account signs its own token (Google's AIP-4111), so the only request is
the one that publishes.
"""

import json
import re
import time
from base64 import b64encode
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any, ClassVar, Final
from urllib.parse import quote

import jwt

from ..core.errors.brokers import KEY_FILE_INVALID
from ..core.errors.services.pubsub import classify_response
from ..core.secrets.service_accounts import parse_key_file
from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from ..net.sockets import Budget
from ..runtime.cache import ExpiringCache
from .broker import Place, Record, stored
from .config import Login
from .http_broker import HTTPBroker, RequestError, send_request

# Regional hosts have the same audience.
AUDIENCE: Final = "https://pubsub.googleapis.com/"
TOKEN_SECONDS: Final = 3_600
# Loading a private key takes tens of milliseconds, so a token is reused for half of its lifetime.
TOKEN_CACHE_SECONDS: Final = TOKEN_SECONDS / 2
# Pub/Sub's limits for one message. Attribute names cannot reach its limit of 256 bytes.
MAX_ATTRIBUTES: Final = 100
MAX_ATTRIBUTE_BYTES: Final = 1_024
_RESERVED_PREFIX: Final = "goog"
# A project has an ID, which can start with a domain, or a number.
_PATH: Final = re.compile(r"projects/[a-z0-9][a-z0-9.:-]*/topics/([^/]+)")
_TOPIC_ID: Final = re.compile(rf"(?!{_RESERVED_PREFIX})[A-Za-z][\w.~+%-]{{2,254}}", re.ASCII)

_tokens: ExpiringCache[Login, str] = ExpiringCache(max_entries=4_096)


class PubSub(HTTPBroker):
    """Publish messages to a Pub/Sub topic."""

    kind = "pubsub"
    ports = {"pubsub": 443, "pubsub+http": 80}
    plain = ("pubsub+http",)
    one_key_per_batch = True
    uses_key_file: ClassVar = True

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the topic's name. Raises InvalidValue."""
        match = _PATH.fullmatch(path)
        if match is None:
            example = "/projects/my-project/topics/orders"
            raise InvalidValue("url", translatable("must have a path such as {example}", example=example))
        if not _TOPIC_ID.fullmatch(match[1]):
            message = translatable(
                "must end with a topic ID: 3 to 255 letters, digits or {symbols}, starting with a letter "
                "but not with goog",
                symbols="-_.~+%",
            )
            raise InvalidValue("url", message)

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Publish the records, which have the same ordering key or none."""
        self.send_or_split(partial(self._publish, place, budget), dict(enumerate(records)), results)

    def _publish(self, place: Place, budget: Budget, records: Sequence[Record]) -> list[AttemptResult]:
        headers = {"Authorization": f"Bearer {_get_token(place.login)}", "Content-Type": "application/json"}
        url = f"{self.endpoint(place)}/v1/{quote(place.path, safe='/:')}:publish"
        body = json.dumps({"messages": [_build_message(record) for record in records]}).encode()
        response = send_request(place, budget, url, headers=headers.items(), body=body)
        if response.http_status == 401:
            # The token may have been signed while the clock was wrong.
            _tokens.delete(place.login)
        if response.http_status != 200:
            raise RequestError(*classify_response(response.http_status, response.body))
        return [stored({"message_id": message_id}) for message_id in json.loads(response.body)["messageIds"]]


def _build_message(record: Record) -> dict[str, Any]:
    """Return a message without the attributes for which Pub/Sub would reject it."""
    attributes = [
        ("content-type", record.media_type),
        *record.headers,
        *((f"ce-{name}", value) for name, value in record.attributes.items()),
    ]
    accepted = (
        (name, value)
        for name, value in attributes
        if len(value.encode()) <= MAX_ATTRIBUTE_BYTES and not name.lower().startswith(_RESERVED_PREFIX)
    )
    return {
        "data": b64encode(record.body).decode(),
        "attributes": dict(islice(accepted, MAX_ATTRIBUTES)),
        "orderingKey": record.ordered_key,
    }


def _get_token(login: Login) -> str:
    """Return the bearer token of an endpoint's service account. Raises RequestError for a bad key file."""
    if token := _tokens.get(login):
        return token
    try:
        account = parse_key_file("password", login.password)
    except InvalidValue:  # A key file in an external secret store was not validated when it was saved.
        raise RequestError("unauthorized", KEY_FILE_INVALID) from None
    now = int(time.time())
    claims = {
        "iss": account.email,
        "sub": account.email,
        "aud": AUDIENCE,
        "iat": now,
        "exp": now + TOKEN_SECONDS,
    }
    # PyJWT 2.16 adds this class, and deprecates other keys.
    key_class = getattr(jwt, "Key", None)
    key = key_class.load(account.key, "RS256") if key_class else account.key
    token = jwt.encode(claims, key, algorithm="RS256", headers={"kid": account.key_id})
    _tokens.set(login, token, TOKEN_CACHE_SECONDS)
    return token
