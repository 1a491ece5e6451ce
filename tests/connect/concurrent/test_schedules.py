"""Races of two or three transactions. Each must commit, and leave every receiver with exactly its rows."""

from itertools import permutations

import pytest

from tests.support.actions.erasing import gone_on
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import emit, erase_events, suppress_model_events
from webhooks_app.models import Job, OutboxEntry
from webhooks_app.worker import inline

from .configurations import Configuration
from .models import Customer, Line, Order, Product, Tag
from .programs import save, upsert_order
from .shop import change, create_order, create_shop, load

pytestmark = pytest.mark.pg

SLOW = pytest.mark.slow
every_option = pytest.mark.parametrize(
    "option", ["plain", pytest.param("changes", marks=SLOW), pytest.param("condition", marks=SLOW)]
)
# If the commits are paused in their serializers, the later ones overtake the earlier ones where they can.
paused_or_not = pytest.mark.parametrize("pause_after", [0, 1], ids=["unpaused", "paused"])


def every_commit_order(count):
    orders = list(permutations(range(count)))
    return pytest.mark.parametrize("commit_order", orders, ids=lambda order: "".join(map(str, order)))


@every_option
@paused_or_not
@pytest.mark.parametrize("moved", ["order", "customer"])
@every_commit_order(2)
def test_deletion_during_a_move(schedule, option, moved, commit_order, pause_after):
    schedule.connect(Configuration(option=option))
    shop = create_shop()
    mover, deleter = schedule.begin(2)
    if moved == "order":
        mover.write(change, shop.order, customer=shop.customers[1])
    else:
        mover.write(change, shop.customers[0], organization=shop.organizations[1])
    deleter.write(load(shop.order).delete)
    schedule.commit(commit_order, pause_after=pause_after)
    schedule.check()
    assert not Order.objects.exists()


@every_option
@paused_or_not
def test_line_is_saved_while_another_transaction_saves_the_order_and_then_the_line(
    schedule, option, pause_after
):
    schedule.connect(Configuration(option=option))
    shop = create_shop()
    first, second = schedule.begin(2)
    first.write(change, shop.line, name="first")
    second.write(change, shop.order, name="second")
    first.commit(pause_after=pause_after)
    second.write(change, shop.line, name="second")
    second.commit()
    schedule.check()


@every_option
@paused_or_not
def test_email_changes_while_another_transaction_saves_the_order_and_then_the_balance(
    schedule, option, pause_after
):
    schedule.connect(Configuration(option=option))
    shop = create_shop()
    first, second = schedule.begin(2)
    second.write(change, shop.order, name="second")
    first.write(change, shop.customers[0], email="first")
    first.commit(pause_after=pause_after)
    second.write(change, shop.customers[0], balance=1)
    second.commit()
    schedule.check()


# A change of a shared row, and a write that attaches an order to that row.
ATTACHMENTS = {
    "customer moves, order is created": (
        lambda shop: change(shop.customers[1], organization=shop.organizations[2]),
        lambda shop: create_order(shop.customers[1]),
    ),
    "customer moves, order joins": (
        lambda shop: change(shop.customers[1], organization=shop.organizations[2]),
        lambda shop: change(shop.order, customer=shop.customers[1]),
    ),
    "organization moves, order is created": (
        lambda shop: change(shop.organizations[1], region=shop.regions[2]),
        lambda shop: create_order(shop.customers[1]),
    ),
    "email changes, order is created": (
        lambda shop: change(shop.customers[1], email="new"),
        lambda shop: create_order(shop.customers[1]),
    ),
    "email changes, order joins": (
        lambda shop: change(shop.customers[1], email="new"),
        lambda shop: change(shop.order, customer=shop.customers[1]),
    ),
    "tag is renamed, order is tagged": (
        lambda shop: change(shop.tag, name="new"),
        lambda shop: load(shop.order).tags.add(shop.tag.pk),
    ),
    "product is renamed, line gets it": (
        lambda shop: change(shop.product, name="new"),
        lambda shop: change(shop.line, product=shop.product),
    ),
}


@every_option
@paused_or_not
@every_commit_order(2)
@pytest.mark.parametrize("attachment", ATTACHMENTS)
def test_row_is_attached_while_a_shared_row_changes(schedule, option, attachment, commit_order, pause_after):
    schedule.connect(Configuration(option=option))
    shop = create_shop()
    shop.tag = Tag.objects.create(name="old")
    shop.product = Product.objects.create(name="old")
    # With an order of its own, the shared row's commit has something to serialize, and can be paused.
    other_order = create_order(shop.customers[1])
    other_order.tags.add(shop.tag)
    other_order.lines.create(product=shop.product)
    for started, write in zip(schedule.begin(2), ATTACHMENTS[attachment], strict=True):
        started.write(write, shop)
    schedule.commit(commit_order, pause_after=pause_after)
    schedule.check()


@paused_or_not
@every_commit_order(2)
@pytest.mark.parametrize(("before", "after"), [("a", "c"), ("c", "a")], ids=["hidden", "shown"])
def test_order_is_created_while_its_customer_changes_the_condition(
    schedule, before, after, commit_order, pause_after
):
    schedule.connect(Configuration(option="condition"))
    customer = create_shop().customers[0]
    change(customer, name=before)
    first, second = schedule.begin(2)
    first.write(change, customer, name=after)
    second.write(create_order, customer)
    schedule.commit(commit_order, pause_after=pause_after)
    schedule.check()


@every_option
@paused_or_not
@every_commit_order(2)
def test_order_is_created_while_its_customer_gains_an_address(schedule, option, commit_order, pause_after):
    schedule.connect(Configuration("addresses", option))
    customer = create_shop().customers[0]
    first, second = schedule.begin(2)
    first.write(load(customer).addresses.create, name="new")
    second.write(create_order, customer)
    schedule.commit(commit_order, pause_after=pause_after)
    schedule.check()


@every_option
@paused_or_not
@every_commit_order(3)
def test_order_is_created_while_its_customer_moves_to_an_organization_that_is_renamed(
    schedule, option, commit_order, pause_after
):
    schedule.connect(Configuration(option=option))
    shop = create_shop()
    create_order(shop.customers[1])
    creator, mover, renamer = schedule.begin(3)
    creator.write(create_order, shop.customers[0])
    mover.write(change, shop.customers[0], organization=shop.organizations[1])
    renamer.write(change, shop.organizations[1], name="new")
    schedule.commit(commit_order, pause_after=pause_after)
    schedule.check()


@every_option
@paused_or_not
def test_upserts_of_one_new_key_for_different_tenants(schedule, option, pause_after):
    schedule.connect(Configuration(option=option))
    shop = create_shop()
    first, second = schedule.begin(2)
    first.write(upsert_order, 7, shop.customers[0], "first")
    second.write(upsert_order, 7, shop.customers[1], "second")
    schedule.commit([0, 1], pause_after=pause_after)
    schedule.check()
    assert Order.objects.get(code=7).customer == shop.customers[1]


@paused_or_not
@every_commit_order(2)
@pytest.mark.parametrize("first_write", ["lines", "condition"])
@pytest.mark.parametrize("hidden_by", ["order", "customer"])
def test_bulk_update_of_lines_while_their_order_starts_to_meet_the_condition(
    schedule, hidden_by, first_write, commit_order, pause_after
):
    schedule.connect(Configuration(option="condition"))
    shop = create_shop()
    row = shop.order if hidden_by == "order" else shop.customers[0]
    change(row, name="c")
    writes = [lambda: Line.objects.update(name="new"), lambda: change(row, name="a")]
    if first_write == "condition":
        writes.reverse()
    for started, write in zip(schedule.begin(2), writes, strict=True):
        started.write(write)
    schedule.commit(commit_order, pause_after=pause_after)
    schedule.check()


@every_option
@pytest.mark.parametrize("pause_after", [1, 2])
@pytest.mark.parametrize("touched", ["different orders", "lines of the same orders"])
def test_rows_with_shared_owners_are_touched_in_opposite_order(schedule, option, touched, pause_after):
    schedule.connect(Configuration(option=option, owner="parent"))
    customers = create_shop().customers[:2]
    if touched == "different orders":
        rows = [[create_order(customer) for customer in customers] for _ in range(2)]
    else:
        orders = [create_order(customer) for customer in customers]
        rows = [[order.lines.create() for order in orders] for _ in range(2)]
    first, second = schedule.begin(2)
    for first_row, second_row in zip(rows[0], reversed(rows[1]), strict=True):
        first.write(change, first_row, name="first")
        second.write(change, second_row, name="second")
    schedule.commit([0, 1], pause_after=pause_after)
    schedule.check()


@every_option
@paused_or_not
@pytest.mark.parametrize("first_write", ["order", "email"])
def test_customer_is_saved_after_an_emit_while_its_email_changes(schedule, option, first_write, pause_after):
    schedule.connect(Configuration(option=option))
    customer = create_shop().customers[0]
    first, second = schedule.begin(2)
    if first_write == "email":
        second.write(change, customer, email="new")
    first.write(create_order, customer)
    first.write(emit, "explicit", {})
    if first_write == "order":
        second.write(change, customer, email="new")
    second.commit(pause_after=pause_after)
    first.write(change, customer, balance=1)
    first.commit()
    schedule.check()


@every_option
@paused_or_not
@pytest.mark.parametrize("is_emit_first", [True, False], ids=["emit first", "commit first"])
@pytest.mark.parametrize("values", [{"email": "new"}, {"balance": 1}], ids=["email", "balance"])
def test_customer_is_saved_and_owns_an_emit_while_it_gains_an_order(
    schedule, option, values, is_emit_first, pause_after
):
    schedule.connect(Configuration(option=option, owner="parent"))
    shop = create_shop()
    customer = shop.customers[0]
    arguments = {"owner": customer, "tenant": shop.regions[0].pk}
    first, second = schedule.begin(2)
    first.write(save, load(customer), **values)
    second.write(create_order, customer)
    if is_emit_first:
        first.write(emit, "explicit", {}, **arguments)
    second.commit(pause_after=pause_after)
    if not is_emit_first:
        first.write(emit, "explicit", {}, **arguments)
    first.commit()
    schedule.check()


def prune_events(schedule, shop):
    OutboxEntry.objects.all().delete()


def erase_the_events(schedule, shop):
    inline.fan_out()
    job = gone_on(Job.objects.get(public_id=erase_events(owner=shop.order)))
    assert job.state == "succeeded"


def suppress_the_creation(schedule, shop):
    """The receiver has the row from another source, as after an import."""
    with suppress_model_events():
        shop.order = create_order(shop.customers[0])
    schedule.mirror.rows = schedule.read_database()


def suppress_a_move(schedule, shop):
    """The row's last event names a tenant that no longer has it."""
    change(shop.order, customer=shop.customers[2])
    schedule.mirror.receive()
    with suppress_model_events():
        change(shop.order, customer=shop.customers[0])
    schedule.mirror.rows = schedule.read_database()


def skip_a_move(schedule, shop):
    """The row's last stored event is its deletion for a tenant with an endpoint."""
    change(shop.order, customer=shop.customers[2])
    change(shop.order, customer=shop.customers[0])


def save_without_a_change(schedule, shop):
    load(shop.order).save()


# How the outbox comes to lack the order's last event, and the options that this needs.
HISTORIES = {
    "pruned": (prune_events, {}),
    "erased": (erase_the_events, {}),
    "suppressed creation": (suppress_the_creation, {}),
    "suppressed move": (suppress_a_move, {}),
    "skipped": (skip_a_move, {"skip_unsubscribed": True}),
    "unchanged": (save_without_a_change, {"only_if_changed": True}),
}


@paused_or_not
@every_commit_order(2)
@pytest.mark.parametrize("origin", ["same tenant", pytest.param("other tenant", marks=SLOW)])
@pytest.mark.parametrize("history", HISTORIES)
def test_parent_moves_while_a_row_without_a_last_event_joins_it(
    schedule, history, origin, commit_order, pause_after
):
    """The data has no relation, so joining a parent of the same tenant does not change it."""
    prepare, options = HISTORIES[history]
    schedule.connect(
        Configuration(), lambda order: {"id": order.pk, "name": order.name}, related=[], **options
    )
    shop = create_shop()
    ignored_tenant = None
    if history == "skipped":
        ignored_tenant = str(shop.regions[0].pk)
        for region in shop.regions[1:]:
            EndpointFactory(tenant_id=str(region.pk), events=["created", "updated", "deleted"])
    parent = Customer.objects.create(organization=shop.organizations[0 if origin == "same tenant" else 1])
    create_order(parent)
    schedule.mirror.receive()
    prepare(schedule, shop)
    mover, joiner = schedule.begin(2)
    mover.write(change, parent, organization=shop.organizations[2])
    joiner.write(change, shop.order, customer=parent)
    schedule.commit(commit_order, pause_after=pause_after)
    schedule.check(ignored_tenant=ignored_tenant)
