"""The input and output types of format renderers."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, Final

from ..events.relay import DATA_ENCODING, NO_DATA, OCTET_STREAM, restore_bytes
from ..events.versions import SCHEMA_VERSION, PinnedVersions, set_type_version
from ..extensions import NO_ENDPOINT, EndpointInfo
from ..text.texts import MaybeLazy

JSON: Final = "application/json"
_JSON_STRING: Final = rb'"(?:[^"\\]|\\.)*"'
_TYPE_VERSION: Final = re.compile(rb'","type_version":(\d+)')
# Matches the fields before `data` in an envelope as `core.events.envelope` writes it. This is four times as
# fast as parsing JSON. The groups are the ID, type, occurrence time, tenant ID (as JSON), sequence number,
# sequence ID (see `core.events.sequence_ids`), the mark of a backfill and the context (as JSON).
_HEAD: Final = re.compile(
    rb'\{"id":"([\w-]+)","type":"([\w./:-]+)",(?:"type_version":\d+,)?'
    rb'"api_version":%b,"occurred_at":"([^"\\]+)",'
    rb'"tenant_id":(null|%b),"identity_id":(?:null|%b),"sequence":(?:null|(\d+)),'
    rb'(?:"sequence_id":"(\w+)",)?("backfill":true,)?'
    rb'(?:"context":(\{(?:"\w+":%b,?)+\}),)?"data":' % ((_JSON_STRING,) * 4),
    re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class FormatOptions:
    """An endpoint's format and payload options.

    Attributes:
        source: The CloudEvents `source` attribute.
        payload: `thin` omits personal fields, `fat` includes them, and `snapshot` sends only `fields`.
        acknowledged: The personal fields that the endpoint has opted in to, such as `order.paid:email`.
        endpoint: The endpoint, if the format sets `uses_endpoint`.
        pinned: The payload versions that the endpoint expects, or None if it follows the current ones.
        versioned_schema_url: Whether `dataschema` always includes the version.
    """

    format: str = "envelope"
    source: str = ""
    payload: str = "thin"
    fields: frozenset[str] = frozenset()
    acknowledged: frozenset[str] = frozenset()
    endpoint: EndpointInfo = NO_ENDPOINT
    pinned: PinnedVersions | None = None
    versioned_schema_url: bool = False


@dataclass(frozen=True, slots=True)
class Content:
    """A request body and the headers that describe it."""

    body: bytes
    media_type: str = JSON
    headers: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True)
class Event:
    """A stored event: its envelope and additional metadata.

    Attributes:
        envelope: The stored JSON object that wraps the data with the event's ID, type and time.
        replay: The JSON of the envelope's final `replay` field, if the event is a replay with a new ID.
        schema_url: The URL of the data's JSON Schema.
        attributes: A JSON object with the attributes that are not in the envelope.
    """

    envelope: bytes
    subject: str | None = None
    environment: str = ""
    traceparent: str | None = None
    replay: str | None = None
    schema_url: str = ""
    attributes: str | None = None

    @property
    def metadata(self) -> dict[str, Any]:
        """The parsed `attributes`.

        Names that contain an underscore are internal. The other attributes are passed on to receivers.
        """
        return json.loads(self.attributes) if self.attributes else {}

    @property
    def raw_content(self) -> Content:
        """The data with its content type.

        If the event came from a topic record that was not JSON, the body is the record's original bytes.
        If the record had no data, the body is empty.
        """
        metadata, body = self.metadata, self.data
        if NO_DATA in metadata:
            return Content(b"", metadata.get("datacontenttype", OCTET_STREAM))
        if DATA_ENCODING in metadata:
            body = restore_bytes(json.loads(body), metadata[DATA_ENCODING])
        return Content(body, metadata.get("datacontenttype", JSON))

    @cached_property
    def _head(self) -> re.Match[bytes]:
        match = _HEAD.match(self.envelope)
        if match is None:
            raise ValueError("the body is not a valid event envelope")
        return match

    @property
    def labels(self) -> tuple[str, str, str, str | None]:
        """The event's ID, type, occurrence time and sequence number."""
        id, event_type, occurred_at, _, sequence, *_ = self._head.groups()
        return (
            id.decode(),
            event_type.decode(),
            occurred_at.decode(),
            None if sequence is None else sequence.decode(),
        )

    @property
    def id(self) -> str:
        """The event's ID."""
        return self._head[1].decode()

    @property
    def type(self) -> str:
        """The event's type."""
        return self._head[2].decode()

    @property
    def occurred_at(self) -> str:
        """When the event occurred, as an RFC 3339 timestamp."""
        return self._head[3].decode()

    @property
    def sequence_id(self) -> str | None:
        """The ID of the sequence that the event's number belongs to."""
        sequence_id = self._head[6]
        return None if sequence_id is None else sequence_id.decode()

    @property
    def is_backfill(self) -> bool:
        """Whether the event reports an existing row instead of a change."""
        return self._head[7] is not None

    @property
    def context(self) -> dict[str, str]:
        """Who or what caused the event. It is empty if the project has not said so."""
        context = self._head[8]
        return {} if context is None else json.loads(context)

    @property
    def tenant_id(self) -> str | None:
        """The ID of the event's tenant."""
        tenant_id: str | None = json.loads(self.tenant)
        return tenant_id

    @property
    def original_id(self) -> str | None:
        """The ID of the original event, if this is a replay with a new ID."""
        return json.loads(self.replay)["original_event_id"] if self.replay else None

    @property
    def tenant(self) -> bytes:
        """The tenant ID as JSON."""
        return self._head[4]

    @property
    def _data_end(self) -> int:
        suffix_length = 1 if self.replay is None else len(b',"replay":}') + len(self.replay.encode())
        return len(self.envelope) - suffix_length

    @property
    def data(self) -> bytes:
        """The JSON of `data`, exactly as it was emitted."""
        return self.envelope[self._head.end() : self._data_end]

    @property
    def type_version(self) -> int | None:
        """The version of the data's type, or None if the envelope states none, which means version 1."""
        match = _TYPE_VERSION.match(self.envelope, self._head.end(2))
        return int(match[1]) if match else None

    @property
    def _api_version_span(self) -> slice:
        key = b',"api_version":'
        return slice(self.envelope.index(key) + len(key), self._head.start(3) - len(b',"occurred_at":"'))

    @property
    def api_version(self) -> str:
        """The envelope's `api_version`."""
        return str(json.loads(self.envelope[self._api_version_span]))

    def with_api_version(self, version: str) -> Event:
        """Return a copy of the event with its `api_version` replaced."""
        span, encoded = self._api_version_span, json.dumps(version, ensure_ascii=False).encode()
        return replace(self, envelope=self.envelope[: span.start] + encoded + self.envelope[span.stop :])

    def with_type_version(self, version: int) -> Event:
        """Return a copy of the event that states this version of its type."""
        attributes = json.dumps({**self.metadata, SCHEMA_VERSION: version})
        return replace(self, envelope=set_type_version(self.envelope, version), attributes=attributes)

    def with_data(self, data: bytes) -> Event:
        """Return a copy of the event with its data replaced."""
        before, after = self.envelope[: self._head.end()], self.envelope[self._data_end :]
        return replace(self, envelope=before + data + after)


class BodyFormat:
    """The base class of body formats. One instance is shared by all threads.

    Attributes:
        name: The value of an endpoint's `format` field.
        label: The name to show in forms, which can be a lazy translation.
        uses_endpoint: Whether `render()` reads `options.endpoint`. If not, endpoints share a rendered body.
        marks_replays: Whether the rendered content includes the original event's ID when the event is a
            replay with a new ID. If not, the ID is sent in the `webhook-replay-of` header.
        has_secret_url: Whether the endpoint's URL is a credential, which is encrypted and never displayed.
    """

    name: str = ""
    label: MaybeLazy = ""
    uses_endpoint: bool = True
    marks_replays: bool = False
    has_secret_url: bool = False

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Return the request body. The same arguments must always produce the same bytes."""
        raise NotImplementedError


@dataclass
class FunctionFormat(BodyFormat):
    """A format that a function renders identically for all endpoints."""

    name: str = ""
    label: str = ""
    function: Callable[[Event, FormatOptions], Content] = field(kw_only=True)
    marks_replays: bool = False
    uses_endpoint: bool = False

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Call the function."""
        return self.function(event, options)
