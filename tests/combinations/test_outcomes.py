"""Endpoints are added, edited, disabled, enabled and deleted between events and questions about them.

The test records each endpoint's settings at each fan-out, which the app does not. Every reason must be true
of that record or, if the app says so, of the current settings.
"""

from collections import Counter
from dataclasses import dataclass, field, replace
from itertools import count
from random import Random

import pytest

from tests.support.actions.builders import tenant
from tests.support.actions.fixtures import network
from tests.support.actions.outcomes import add, record
from tests.support.pipeline.driving import committed
from webhooks_app import endpoints, list_outcomes
from webhooks_app.worker import inline

__all__ = ["network"]

pytestmark = [committed, pytest.mark.slow]

STEPS = 70
# The first value of each setting accepts every event.
CHOICES = {
    "type": ("*", "order.paid"),
    "identity": (None, "ann"),
    "channel": (None, "eu"),
    "minimum": (None, 100),
}
MISMATCHES = {"environment", "event_type", "identity", "channel", "filter"}


@dataclass(frozen=True)
class Order:
    id: str
    number: int
    tenant: str
    type: str
    identity: str
    channel: str
    total: int


@dataclass(frozen=True)
class Settings:
    environment: str
    type: str
    identity: str | None
    channel: str | None
    minimum: int | None
    is_enabled: bool = True

    def list_obstacles(self, order):
        is_met = {
            "environment": self.environment == "live",
            "event_type": self.type in ("*", order.type),
            "identity": self.identity in (None, order.identity),
            "channel": self.channel in (None, order.channel),
            "filter": order.total >= (self.minimum or 0),
            "disabled": self.is_enabled,
        }
        return {name for name, value in is_met.items() if not value}

    def as_options(self):
        return {
            "identity_ids": self.identity and [self.identity],
            "channels": self.channel and [self.channel],
            "filter": self.minimum and {"data.total": {"$gte": self.minimum}},
        }


@dataclass
class Hook:
    """An endpoint. `obstacles` has what kept each event from it at fan-out, and is empty for a delivery."""

    id: str
    tenant: str | None
    settings: Settings
    added: int
    changed: int
    is_deleted: bool = False
    obstacles: dict[Order, set[str]] = field(default_factory=dict)


class History:
    """The steps, which are numbered in the order in which they happen."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.hooks = []
        self.orders = []
        self.waiting = []
        self._numbers = count()

    def _choose_hook(self):
        hook = self.random.choice([hook for hook in self.hooks if not hook.is_deleted])
        hook.changed = next(self._numbers)
        return hook

    def add(self):
        choose = self.random.choice
        values = {name: choose((values[0], *values)) for name, values in CHOICES.items()}
        settings = Settings(choose(("live", "live", "live", "test")), **values)
        owner = choose(("acme", "acme", "books", None))
        options = {"tenant": owner or ..., "environment": settings.environment, **settings.as_options()}
        number = next(self._numbers)
        self.hooks.append(
            Hook(add(types=[settings.type], **options).public_id, owner, settings, number, number)
        )

    def edit(self):
        hook = self._choose_hook()
        name = self.random.choice(list(CHOICES))
        (value,) = set(CHOICES[name]) - {getattr(hook.settings, name)}
        hook.settings = replace(hook.settings, **{name: value})
        endpoints.update(hook.id, event_types=[hook.settings.type], **hook.settings.as_options())

    def switch(self):
        hook = self._choose_hook()
        hook.settings = replace(hook.settings, is_enabled=not hook.settings.is_enabled)
        endpoints.update(hook.id, enabled=hook.settings.is_enabled)

    def delete(self):
        self.add()
        hook = self._choose_hook()
        hook.is_deleted = True
        endpoints.delete(hook.id)

    def emit(self):
        options = (
            ("acme", "acme", "books"),
            ("order.paid", "order.sent"),
            ("ann", "bob"),
            ("eu", "us"),
            (5, 500),
        )
        owner, event_type, identity, channel, total = values = list(map(self.random.choice, options))
        event_id = record(
            tenant=owner, type=event_type, identity=identity, channels=[channel], data={"total": total}
        )
        self.orders.append(Order(event_id, next(self._numbers), *values))
        self.waiting.append(self.orders[-1])

    def fan_out(self):
        inline.fan_out()
        for order in self.waiting:
            for hook in self.hooks:
                if not hook.is_deleted and hook.tenant in (None, order.tenant):
                    hook.obstacles[order] = hook.settings.list_obstacles(order)
                    if hook.added > order.number:
                        hook.obstacles[order].add("added_later")
        self.waiting.clear()


def check_outcome(history, order, hook, outcome):
    obstacles = hook.obstacles.get(order)
    assert (outcome.delivery is not None) == (obstacles == set())
    if outcome.delivery:
        assert outcome.reason is None
    elif order in history.waiting:
        assert outcome.reason == "not_fanned_out"
    elif obstacles is None:
        assert outcome.reason == ("added_later" if hook.settings.environment == "live" else "environment")
    elif outcome.by_current_settings:
        assert hook.changed > order.number
        assert obstacles <= MISMATCHES, "Another reason is certain."
        assert outcome.reason in hook.settings.list_obstacles(order) & MISMATCHES
    elif outcome.reason == "unknown":
        assert obstacles <= MISMATCHES
        assert not hook.settings.list_obstacles(order) & MISMATCHES
    else:
        assert outcome.reason in obstacles
    assert bool(outcome.conditions) == (outcome.reason == "filter")


def check_order(history, order, seen):
    in_scope = [hook for hook in history.hooks if hook.tenant in (None, order.tenant)]
    hooks = {hook.id: hook for hook in in_scope if not hook.is_deleted or hook.obstacles.get(order) == set()}
    outcomes = {row.endpoint.public_id: row for row in list_outcomes(order.id).rows}
    assert outcomes.keys() == hooks.keys()
    for public_id, outcome in outcomes.items():
        check_outcome(history, order, hooks[public_id], outcome)
        seen[outcome.reason or "delivery"] += 1
        seen["by the current settings"] += outcome.by_current_settings
        seen["deleted"] += hooks[public_id].is_deleted
    own = {
        row.endpoint.public_id: row.reason for row in list_outcomes(order.id, actor=tenant(order.tenant)).rows
    }
    assert own == {
        public_id: outcomes[public_id].reason
        for public_id, hook in hooks.items()
        if hook.tenant and not hook.is_deleted
    }


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_reasons_are_true_of_the_record(seed):
    history = History(seed)
    seen = Counter()
    for _ in range(8):
        history.add()
    history.emit()
    weights = {
        history.emit: 6,
        history.fan_out: 4,
        history.edit: 3,
        history.switch: 3,
        history.add: 1,
        history.delete: 1,
    }
    for step in history.random.choices(list(weights), list(weights.values()), k=STEPS):
        step()
        for order in (history.orders[-1], history.random.choice(history.orders)):
            check_order(history, order, seen)
    for order in history.orders:
        check_order(history, order, seen)
    expected = {"delivery", "deleted", "not_fanned_out", "added_later", "disabled", "unknown", *MISMATCHES}
    assert set(+seen) == {*expected, "by the current settings"}
