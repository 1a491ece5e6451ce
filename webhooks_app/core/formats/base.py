"""What a format is given and gives back."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final, TypeAlias

JSON: Final = "application/json"
_TEXT: Final = rb'"(?:[^"\\]|\\.)*"'
# The beginning of every envelope, as `core.envelope` writes it. Parsed as JSON it would take four times as
# long.
_HEAD: Final = re.compile(
    rb'\{"id":"([\w-]+)","type":"([\w./:-]+)","api_version":%b,"occurred_at":"([^"\\]+)",'
    rb'"tenant_id":(null|%b),"identity_id":(?:null|%b),"sequence":(?:null|(\d+)),"data":' % ((_TEXT,) * 3),
    re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class Shape:
    """The form that an endpoint wants its events in. `source` is the CloudEvents attribute.

    `payload` says which data it gets: `thin` all but personal fields, `fat` these too, `snapshot` the
    `fields` alone; personal ones only if they are among the `acknowledged`, which name their types.
    """

    format: str = "envelope"
    source: str = ""
    payload: str = "thin"
    fields: frozenset[str] = frozenset()
    acknowledged: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Content:
    """What a request carries: its body, and the headers that describe it."""

    body: bytes
    media_type: str = JSON
    headers: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True)
class Event:
    """An event as it is stored: its envelope, and what the envelope does not say.

    `schema_url` is where the schema of its data is. `replay` is the JSON of the envelope's last member, if
    the event repeats another under an id of its own.
    """

    envelope: bytes
    subject: str | None = None
    environment: str = ""
    traceparent: str | None = None
    replay: str | None = None
    schema_url: str = ""

    @cached_property
    def _head(self) -> re.Match[bytes]:
        found = _HEAD.match(self.envelope)
        if found is None:
            raise ValueError("the body is not a valid event envelope")
        return found

    @property
    def labels(self) -> tuple[str, str, str, str | None]:
        """Its id, its type, when it occurred, and its number among its owner's."""
        id, event_type, occurred_at, _, number = self._head.groups()
        return (
            id.decode(),
            event_type.decode(),
            occurred_at.decode(),
            None if number is None else number.decode(),
        )

    @property
    def tenant(self) -> bytes:
        """The JSON of its tenant's id."""
        return self._head[4]

    @property
    def _end(self) -> int:
        after = 1 if self.replay is None else len(b',"replay":}') + len(self.replay.encode())
        return len(self.envelope) - after

    @property
    def data(self) -> bytes:
        """The JSON of `data`, exactly as it was emitted."""
        return self.envelope[self._head.end() : self._end]

    def with_data(self, data: bytes) -> "Event":
        """Return the event with other data."""
        before, after = self.envelope[: self._head.end()], self.envelope[self._end :]
        return replace(self, envelope=before + data + after)


Render: TypeAlias = Callable[[Event, Shape], Content]
