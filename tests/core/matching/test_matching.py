"""Event matching, and isolation between tenants, partners and environments."""

import pickle
from dataclasses import fields, replace
from itertools import product
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.matching.subscriptions import (
    NEVER_FANNED_OUT,
    EventAttributes,
    Subscription,
    check_patterns,
    find_uncovered_patterns,
    is_subscribed,
)
from webhooks_app.core.validation import InvalidValue

EVENT = EventAttributes("order.shipped", "t1", "p1", "i1", "live")
TENANT = Subscription("tenant", "t1", None, "live", ("*",), None)
PARTNER = Subscription("partner", None, "p1", "live", ("*",), None)
PLATFORM = Subscription("platform", None, None, "live", ("*",), None)


@pytest.mark.parametrize(
    ("changes", "tenant", "partner", "platform"),
    [
        ({}, True, True, True),
        ({"tenant_id": "t2"}, False, True, True),
        ({"partner_id": "p2"}, True, False, True),
        ({"partner_id": None}, True, False, True),
        ({"tenant_id": None, "partner_id": None}, False, False, True),
        ({"tenant_id": None}, False, True, True),
        ({"tenant_id": "", "partner_id": ""}, False, False, True),
        ({"tenant_id": "T1", "partner_id": "P1"}, False, False, True),
        ({"tenant_id": "p1", "partner_id": "t1"}, False, False, True),
        ({"environment": "test"}, False, False, False),
        ({"environment": ""}, False, False, False),
    ],
    ids=repr,
)
def test_scopes(changes: dict[str, Any], tenant: bool, partner: bool, platform: bool) -> None:
    event = replace(EVENT, **changes)
    assert [is_subscribed(sub, event) for sub in (TENANT, PARTNER, PLATFORM)] == [tenant, partner, platform]


@pytest.mark.parametrize("scope", ["tenant", "partner", "platform", "", "all", None])
@pytest.mark.parametrize(
    ("tenant_id", "partner_id"), [("t1", "p1"), (None, None), ("", ""), ("t1", None), (None, "p1")], ids=repr
)
def test_a_scope_that_contradicts_its_ids_sees_nothing(
    scope: Any, tenant_id: str | None, partner_id: str | None
) -> None:
    sub = Subscription(scope, tenant_id, partner_id, "live", ("*",), None)
    sound = {
        "tenant": bool(tenant_id) and not partner_id,
        "partner": bool(partner_id) and not tenant_id,
        "platform": not tenant_id and not partner_id,
    }
    assert is_subscribed(sub, EVENT) is sound.get(scope, False)
    nobody = replace(EVENT, tenant_id=tenant_id and "other", partner_id=partner_id and "other")
    assert is_subscribed(sub, nobody) is (scope == "platform" and sound["platform"])


@pytest.mark.parametrize("partner_id", ["p1", "p2", "P1", "", None])
def test_partner_chosen_endpoint_matches_only_partner_events(partner_id: str | None) -> None:
    event = replace(EVENT, partner_id=partner_id)
    assert is_subscribed(replace(TENANT, chosen_by_partner="p1"), event) is (partner_id == "p1")
    assert is_subscribed(TENANT, event)


@pytest.mark.parametrize(
    ("before", "after", "added"),
    [
        (["*"], ["order.*", "order"], []),
        (["order.*"], ["order.paid", "order.line.*"], []),
        (["order.*"], ["order", "orders.x", "*"], ["order", "orders.x", "*"]),
        (["order.paid"], ["order.*", "order.paid"], ["order.*"]),
        (["a", "b"], ["b"], []),
        ([], ["a"], ["a"]),
        (["a"], [], []),
    ],
)
def test_broader_patterns_are_detected(before: list[str], after: list[str], added: list[str]) -> None:
    assert find_uncovered_patterns(before, after) == added


def in_order(value: Any) -> str:
    """Return a test ID that is the same in every process, although sets are unordered."""
    return repr(sorted(value, key=repr) if isinstance(value, set) else value)


@pytest.mark.parametrize(
    ("events", "matching"),
    [
        ((), set()),
        (("*",), {"order", "order.shipped", "order.line.added", "orders.x", "order_.x"}),
        (("order.shipped",), {"order.shipped"}),
        (("order",), {"order"}),
        (("order.*",), {"order.shipped", "order.line.added"}),
        (("order.line.*", "order"), {"order.line.added", "order"}),
        (("orders.*", "order.shipped"), {"orders.x", "order.shipped"}),
        (("ORDER.shipped", "order.ship", "shipped", "order.shipped.x", "*.shipped", "order*", "o*"), set()),
    ],
    ids=in_order,
)
def test_event_types(events: tuple[str, ...], matching: set[str]) -> None:
    types = ("order", "order.shipped", "order.line.added", "orders.x", "order_.x")
    sub = replace(PLATFORM, events=events)
    assert {name for name in types if is_subscribed(sub, replace(EVENT, type=name))} == matching


@pytest.mark.parametrize(
    ("filter_", "matching"),
    [
        (None, {"i1", "i2", None, ""}),
        ((), set()),
        (("i1",), {"i1"}),
        (("i1", "i2"), {"i1", "i2"}),
        (("",), set()),
    ],
    ids=in_order,
)
def test_identities(filter_: tuple[str, ...] | None, matching: set[str | None]) -> None:
    sub = replace(TENANT, identity_ids=filter_)
    ids = ("i1", "i2", None, "")
    assert {each for each in ids if is_subscribed(sub, replace(EVENT, identity_id=each))} == matching


@pytest.mark.parametrize("name", ["webhook.test", "webhook.ping"])
@pytest.mark.parametrize("events", [("*",), ("webhook.*",), ("webhook.test", "webhook.ping")])
def test_test_and_ping_are_never_fanned_out(name: str, events: tuple[str, ...]) -> None:
    assert name in NEVER_FANNED_OUT
    for sub in (TENANT, PARTNER, PLATFORM):
        assert not is_subscribed(replace(sub, events=events), replace(EVENT, type=name))


def test_disabled_event_matches_partner_and_platform_only() -> None:
    event = replace(EVENT, type="webhook.disabled", identity_id=None, about_endpoint_id="whk_9")
    assert [is_subscribed(sub, event) for sub in (TENANT, PARTNER, PLATFORM)] == [False, True, True]
    assert is_subscribed(TENANT, replace(event, notify_tenant=True))


def test_disabled_event_skips_affected_endpoint() -> None:
    event = replace(EVENT, type="webhook.disabled", about_endpoint_id="whk_1", notify_tenant=True)
    for sub in (TENANT, PARTNER, PLATFORM):
        assert not is_subscribed(replace(sub, endpoint_id="whk_1"), event)
        assert is_subscribed(replace(sub, endpoint_id="whk_2"), event)


def test_compiled_filters_survive_copying_and_do_not_affect_equality() -> None:
    sub = replace(TENANT, events=("order.*", "a"), identity_ids=("i1",))
    copy = pickle.loads(pickle.dumps(sub))
    assert copy == sub
    assert is_subscribed(copy, EVENT)
    assert hash(copy) == hash(sub)
    assert "_exact_types" not in repr(sub)
    assert not is_subscribed(replace(sub, events=("b",)), EVENT)


IDS = st.sampled_from([None, "", "a", "b"])
SUBS = st.builds(
    Subscription,
    st.sampled_from(["tenant", "partner", "platform", "other"]),
    IDS,
    IDS,
    st.sampled_from(["live", "test"]),
    st.lists(st.sampled_from(["*", "a.b", "a.*", "webhook.test"]), max_size=3).map(tuple),
    st.none() | st.lists(st.sampled_from(["x", "y"]), max_size=2).map(tuple),
)
EVENTS = st.builds(
    EventAttributes,
    st.sampled_from(["a.b", "a.c", "b", "webhook.test", "webhook.disabled"]),
    IDS,
    IDS,
    st.sampled_from([None, "", "x", "y"]),
    st.sampled_from(["live", "test"]),
)


@st.composite
def matching_pairs(draw) -> tuple[Subscription, EventAttributes]:
    """An event, and an endpoint that must receive it."""
    event = EventAttributes(
        draw(st.sampled_from(["a.b", "a.c"])),
        draw(st.sampled_from(["a", "b"])),
        draw(st.sampled_from(["a", "b"])),
        draw(st.sampled_from(["x", "y"])),
        draw(st.sampled_from(["live", "test"])),
    )
    owners = [
        ("tenant", event.tenant_id, None),
        ("partner", None, event.partner_id),
        ("platform", None, None),
    ]
    patterns = draw(st.sampled_from([("*",), ("a.*",), (event.type,), ("b", event.type)]))
    identities = draw(st.sampled_from([None, (event.identity_id,), ("x", "y")]))
    return Subscription(*draw(st.sampled_from(owners)), event.environment, patterns, identities), event


def list_variants(value: Any, other: Any) -> list[Any]:
    """Return a dataclass instance, and one copy for each field with that field's value from `other`."""
    names = [field.name for field in fields(value) if field.init]
    return [value, *(replace(value, **{name: getattr(other, name)}) for name in names)]


@given(matching_pairs(), SUBS, EVENTS)
def test_matches_never_violate_isolation(
    pair: Any, other_sub: Subscription, other_event: EventAttributes
) -> None:
    assert is_subscribed(*pair)
    for sub, event in product(list_variants(pair[0], other_sub), list_variants(pair[1], other_event)):
        if not is_subscribed(sub, event):
            continue
        assert sub.environment == event.environment
        assert event.type != "webhook.test"
        assert sub.identity_ids is None or event.identity_id in sub.identity_ids
        assert {"*", event.type, event.type.split(".")[0] + ".*"} & set(sub.events)
        owner = {
            "tenant": (event.tenant_id, None),
            "partner": (None, event.partner_id),
            "platform": (None, None),
        }
        assert (sub.tenant_id or None, sub.partner_id or None) == owner[sub.scope]
        assert sub.scope == "platform" or any(owner[sub.scope])


@given(matching_pairs(), IDS)
def test_no_filter_at_all_never_widens_the_scope(pair: Any, owner_id: str | None) -> None:
    sub, event = pair
    unfiltered = replace(sub, events=("*",), identity_ids=None)
    assert is_subscribed(unfiltered, event)
    if sub.scope != "platform":
        column = f"{sub.scope}_id"
        is_same_owner = owner_id == getattr(sub, column)
        assert is_subscribed(unfiltered, replace(event, **{column: owner_id})) == is_same_owner


@pytest.mark.parametrize(
    "events",
    [
        [],
        ["*"],
        ["order.shipped"],
        ["order.*", "order.shipped", "order"],
        ("a", "A", "_", "a_1.B2.*"),
        ["a" * 128],
        ["a" * 126 + ".*"],
        [f"n{number}" for number in range(100)],
    ],
    ids=lambda events: repr(events)[:30],
)
def test_valid_patterns(events: Any) -> None:
    check_patterns(events)


@pytest.mark.parametrize(
    ("events", "path"),
    [
        (None, "events"),
        ("*", "events"),
        ({"*": 1}, "events"),
        ([f"n{number}" for number in range(101)], "events"),
        (["a", "*"], "events/1"),
        (["*", "a"], "events/0"),
        (["*", "*"], "events/0"),
        (["a", "b", "a"], "events/2"),
        (["a.*", "a.*"], "events/1"),
        (["a", None], "events/1"),
        ([["a"]], "events/0"),
        ([1], "events/0"),
        ([""], "events/0"),
        ([" a"], "events/0"),
        (["a\n"], "events/0"),
        (["a..b"], "events/0"),
        ([".a"], "events/0"),
        (["a."], "events/0"),
        ([".*"], "events/0"),
        (["*.a"], "events/0"),
        (["a.*.b"], "events/0"),
        (["a.**"], "events/0"),
        (["a*"], "events/0"),
        (["-a"], "events/0"),
        (["\u00e4"], "events/0"),
        (["\u0661"], "events/0"),
        (["a.*.*"], "events/0"),
        (["a" * 129], "events/0"),
        (["a" * 127 + ".*"], "events/0"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_bad_patterns(events: Any, path: str) -> None:
    with pytest.raises(InvalidValue) as caught:
        check_patterns(events)
    assert caught.value.path == path
    assert str(caught.value) == f"{path}: {caught.value.message}"


@given(st.lists(st.text(max_size=6) | st.from_regex(r"\A[a-c]{1,2}(\.[a-c])?(\.\*)?\Z"), max_size=5))
def test_valid_patterns_match_only_their_types(events: list[str]) -> None:
    try:
        check_patterns(events)
    except InvalidValue:
        return
    sub = replace(PLATFORM, events=tuple(events))
    for name in ("a", "a.b", "ab.c"):
        matched = any(
            pattern in {"*", name} or (pattern.endswith(".*") and name.startswith(pattern[:-1]))
            for pattern in events
        )
        assert is_subscribed(sub, replace(EVENT, type=name)) is matched
