"""Which rows a bulk write emits for, what it costs, and that it behaves as it does without the app."""

import sqlite3
import threading
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from django.apps.registry import Apps
from django.core.exceptions import FieldDoesNotExist, FieldError
from django.db import IntegrityError, connection, transaction
from django.db.migrations.state import ModelState
from django.db.models import Count, F, IntegerField, Max, Subquery, Value
from django.db.models.functions import Cast, Coalesce, Concat, Random
from django.db.models.signals import post_delete, post_save, pre_delete
from rest_framework import serializers

from tests.support.connect.model_events import connect, count_queries, events, updates
from tests.support.pipeline.driving import in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit, emit_model_events, suppress_model_events
from webhooks_app.connect import bulk_updates
from webhooks_app.exceptions import ConfigurationError, OutboxError
from webhooks_app.models import OutboxEntry

from .models import Account, Board, Cafe, Card, Column, Dish, Host, Label, Place, Seat, Site
from .receiver import PLACE_RELATIONS, PlaceSerializer, build_serializer, list_events

FlatSerializer = build_serializer(Place, ["id", "name", "rank", "account"])
serializer_kinds = pytest.mark.parametrize(
    "serializer", [FlatSerializer, lambda place: FlatSerializer(place).data], ids=["declared", "function"]
)


def create_places(count, **values):
    with suppress_model_events():
        account = Account.objects.create()
        return Place.objects.bulk_create(Place(account=account, rank=rank, **values) for rank in range(count))


def list_updated_ids():
    return [data["id"] for data in updates()]


@serializer_kinds
def test_update_emits_only_for_the_rows_whose_data_changes(tables, serializer):
    first, _, third = create_places(3)
    connect(serializer, Place)
    assert Place.objects.update(rank=1) == 3
    assert Place.objects.update(rank=F("rank") * 1, views=F("views") + 1) == 3
    assert list_updated_ids() == [first.pk, third.pk]


@pytest.mark.parametrize("is_function", [False, True])
def test_related_rows_count_only_if_the_data_changes(tables, is_function):
    first, second = create_places(2)
    dishes = [first.dishes.create(name="a"), second.dishes.create(name="b")]
    connect(
        (lambda row: PlaceSerializer(row).data) if is_function else PlaceSerializer,
        Place,
        related=PLACE_RELATIONS,
    )
    Dish.objects.update(stock=5)
    Account.objects.update(logins=5)
    Dish.objects.bulk_update(dishes, ["place", "name"])
    Dish.objects.update(name="a")
    assert list_updated_ids() == [second.pk]


@pytest.mark.parametrize(
    "write",
    [
        lambda: Place.objects.update(views=F("views") + 1, code=None),
        lambda: Dish.objects.update(stock=1),
        lambda: Account.objects.update(logins=1),
        lambda: Site.objects.update(visits=1),
        lambda: Site.objects.bulk_create([Site(key="a")]),
        lambda: Board.objects.all().delete(),
    ],
)
def test_statement_that_no_event_depends_on_runs_untouched(tables, write):
    create_places(2)
    connect(PlaceSerializer, Place, related=PLACE_RELATIONS, tenant="account.team_id")
    with transaction.atomic():
        assert count_queries(write) == 1
    assert events() == []


@pytest.mark.parametrize(
    "declared",
    [
        {"total": serializers.SerializerMethodField(), "get_total": lambda _, place: place.views},
        {"to_representation": lambda _, place: {"id": place.pk, "total": place.views}},
    ],
)
def test_project_code_in_a_serializer_can_read_any_column(tables, declared):
    create_places(1)
    meta = type("Meta", (), {"model": Place, "fields": ["id", *declared.keys() & {"total"}]})
    connect(type("Serializer", (serializers.ModelSerializer,), {"Meta": meta, **declared}), Place)
    Place.objects.update(views=3)
    Place.objects.update(rank=3)
    assert [data["total"] for data in updates()] == [3]


def test_ignored_fields_cost_nothing_and_a_warning_names_them(tables, caplog):
    create_places(bulk_updates.MAX_NEEDLESS_ROWS)[0].dishes.create()
    connect(lambda place: place.name, Place, related=["dishes"], ignore_in_bulk=["rank", "dishes__stock"])
    assert count_queries(lambda: (Place.objects.update(rank=-1), Dish.objects.update(stock=1))) == 2
    assert caplog.messages == []
    Place.objects.update(views=1)
    assert "pass ignore_in_bulk=['views'] to connect_model()" in caplog.text
    assert events() == []


@pytest.mark.parametrize(
    ("fields", "message"),
    [("views", "must be a list"), (["view"], "has no field 'view'"), (["account"], "tenant")],
)
def test_invalid_ignored_fields(fields, message):
    with pytest.raises(ConfigurationError, match=message):
        connect(str, Place, tenant="account_id", ignore_in_bulk=fields)


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}, {"owner": lambda place: place}])
@pytest.mark.parametrize("size", [50, pytest.param(1_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("kind", ["update", "move", "bulk_create", "bulk_update"])
def test_statements_do_not_grow_with_the_rows(tables, kind, size, options):
    places = create_places(size)
    other = Account.objects.create()
    for place in places:
        place.name = "new"
    write = {
        "update": lambda: Place.objects.update(name="new"),
        "move": lambda: Place.objects.update(account=other),
        "bulk_create": lambda: Place.objects.bulk_create(Place(account=other) for _ in range(size)),
        "bulk_update": lambda: Place.objects.bulk_update(places, ["name"]),
    }[kind]
    connect(FlatSerializer, Place, tenant="account_id", **options)
    # SQLite's statements take fewer rows.
    assert count_queries(write) <= (30 if connection.vendor == "postgresql" else 30 + size // 10)
    assert OutboxEntry.objects.count() == size * (2 if kind == "move" else 1)


@pytest.mark.parametrize(
    "write",
    [
        lambda: Place.objects.annotate(count=Count("dishes")).filter(count__gt=1).update(name="x"),
        lambda: Place.objects.filter(dishes__stock=0).distinct().update(name="x"),
        lambda: (
            Place.objects.select_related("offer").filter(offer__name=None).order_by("-rank").update(name="x")
        ),
        lambda: Place.objects.annotate(twice=F("rank") * 2).filter(twice__gt=0).update(rank=F("twice")),
        lambda: Place.objects.update(
            rank=Subquery(Place.objects.values("account").annotate(top=Max("rank") + 1).values("top"))
        ),
        lambda: Place.objects.values("name").filter(rank=1).update(name="x"),
        lambda: Place.objects.extra(where=["rank > 0"]).update(name="x"),
        lambda: (Place.objects.filter(rank=0) | Place.objects.filter(dishes__stock=9)).update(name="x"),
        lambda: Place.objects.filter(rank=9).update(name="x"),
        lambda: Place.objects.filter(pk__in=[]).update(name="x"),
        lambda: Place.objects.filter(rank=9).update(rank=Max("rank")),
        lambda: Place.objects.update(name=F("account__name")),
        lambda: Place.objects.update(rank="text"),
        lambda: Place.objects.update(rank=None),
        lambda: Place.objects.update(account=Label(pk=1)),
        lambda: Place.objects.update(missing=1),
        lambda: Place.objects.update(labels=1),
        lambda: Place.objects.update(),
        lambda: Place.objects.all()[:1].update(name="x"),
        lambda: [
            place.pk
            for place in Place.objects.bulk_create(
                [Place(account_id=Account.objects.get().pk)], ignore_conflicts=True
            )
        ],
        lambda: Place.objects.bulk_create([]),
        lambda: Place.objects.bulk_create([Place()], batch_size=0),
        lambda: Dish.objects.update(place=Value(None)),
        lambda: (
            Dish.objects.filter(place__rank=0)
            .annotate(last=Subquery(Place.objects.filter(rank=2).values("pk")))
            .update(place=F("last"))
        ),
        lambda: Dish.objects.filter(place__rank=0).delete(),
        lambda: Dish.objects.filter(stock=9).delete(),
    ],
)
@pytest.mark.parametrize("only_if_changed", [False, True])
def test_statement_has_the_same_result_as_without_the_app(tables, write, only_if_changed):
    def run():
        with transaction.atomic():
            try:
                with transaction.atomic():
                    result = write()
            except (FieldDoesNotExist, FieldError, IntegrityError, TypeError, ValueError) as error:
                result = type(error)
            rows = list(Place.objects.order_by("pk").values_list("name", "rank", "account"))
            transaction.set_rollback(True)
        return result, rows

    first, *_ = create_places(3)
    Dish.objects.bulk_create([Dish(place=first), Dish(place=first)])
    expected = run()
    connect(PlaceSerializer, Place, related=["dishes"], tenant="account_id", only_if_changed=only_if_changed)
    assert run() == expected


def test_update_clears_the_results_of_its_queryset(tables):
    create_places(1)
    connect(FlatSerializer, Place)
    places = Place.objects.all()
    assert [place.name for place in places] == [""]
    places.update(name="new")
    assert [place.name for place in places] == ["new"]


def test_updated_queryset_reads_from_the_database_for_writes(tables, settings):
    create_places(1)
    connect(FlatSerializer, Place)
    settings.DATABASE_ROUTERS = [SimpleNamespace(db_for_read=lambda model, **_: "replica")]
    places = Place.objects.all()
    places.update(name="new")
    database = places.db
    settings.DATABASE_ROUTERS = []
    assert database == "default"


def test_subquery_sees_no_row_that_its_own_statement_has_written(tables):
    Seat.objects.bulk_create(Seat(row=1, number=number, price=1_000 - number) for number in range(1_000))
    connect(lambda seat: seat.price, Seat)
    highest = Subquery(Seat.objects.filter(price__gt=0, number=0).values("price"))
    assert Seat.objects.update(price=F("price") - Coalesce(highest, 0)) == 1_000
    assert Seat.objects.get(number=999).price == -999
    assert len(events()) == 1_000


@pytest.mark.pg
def test_update_that_cannot_be_narrowed_raises_if_another_transaction_adds_a_row(tables):
    Seat.objects.bulk_create(Seat(row=1, number=number) for number in range(500))
    connect(lambda seat: seat.price, Seat)

    def add_a_row_first(execute, sql, *arguments):
        if sql.startswith("UPDATE"):
            in_threads(lambda: Seat.objects.create(row=2, number=0, price=7))
        return execute(sql, *arguments)

    with connection.execute_wrapper(add_a_row_first), pytest.raises(OutboxError, match="Repeat it"):
        Seat.objects.update(price=Subquery(Seat.objects.filter(row=1, number=1).values("number")))
    assert set(Seat.objects.values_list("price", flat=True)) == {0, 7}
    assert events() == [("created", 7)]


@pytest.mark.parametrize("unique_field", ["domain", "login"])
def test_upsert_finds_a_row_by_a_value_that_the_instance_lacks(tables, unique_field):
    Host.objects.create(name="old", domain="a.example", email="a@a.example")
    connect(lambda host: host.domain, Host, tenant="name")
    values = {"domain": "A.example", "email": "b@a.example"}
    if unique_field == "login":
        values = {"domain": "b.example", "email": "A@a.example"}
    Host.objects.bulk_create(
        [Host(name="new", **values)],
        update_conflicts=True,
        unique_fields=[unique_field],
        update_fields=["name"],
    )
    assert list_events() == [("deleted", "old", "a.example"), ("created", "new", "a.example")]


def test_column_that_only_a_nested_serializer_reads(tables):
    (place,) = create_places(1)
    place.dishes.create()
    dishes = build_serializer(Dish, [], views=serializers.ReadOnlyField(source="place.views"))
    connect(build_serializer(Place, [], dishes=dishes(many=True)), Place, related=["dishes"])
    Place.objects.update(views=5)
    assert updates() == [{"dishes": [{"views": 5}]}]


@pytest.mark.pg
@pytest.mark.parametrize("select", [None, {"one": "1"}])
def test_one_of_two_conditional_updates_wins(tables, select):
    create_places(20, name="open")
    connect(FlatSerializer, Place)
    start = threading.Barrier(2, timeout=TIMEOUT_SECONDS)
    counts = []

    def claim(name):
        for rank in range(20):
            start.wait()
            counts.append(Place.objects.extra(select=select).filter(rank=rank, name="open").update(name=name))

    in_threads(lambda: claim("a"), lambda: claim("b"))
    assert sum(counts) == 20
    assert sorted((data["id"], data["name"]) for data in updates()) == sorted(
        Place.objects.values_list("pk", "name")
    )


@pytest.mark.parametrize(
    "write", [lambda: Place.objects.update(name="x"), lambda: Account.objects.update(name="x")]
)
def test_update_above_the_limit_raises_before_it_writes(tables, monkeypatch, write):
    monkeypatch.setattr(bulk_updates, "MAX_ROWS", 3)
    create_places(2)
    create_places(2)
    connect(PlaceSerializer, Place, related=PLACE_RELATIONS)
    with transaction.atomic():
        with pytest.raises(OutboxError, match=r"more than 3 rows of bulk\.Place.*suppress_model_events"):
            write()
        assert [model.objects.filter(name="x").count() for model in (Place, Account)] == [0, 0]
        assert Place.objects.update(views=1) == 4
        with suppress_model_events():
            assert write()
    assert events() == []


def test_update_stays_within_the_limit_on_parameters(tables):
    if connection.vendor != "sqlite":
        pytest.skip("PostgreSQL gets the keys as one parameter.")
    create_places(1_200)
    connect(
        lambda place: place.pk, Place, events={"updated": "updated"}, related=["dishes"], only_if_changed=True
    )
    limit = connection.connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 999)
    try:
        assert Place.objects.update(name="x") == 1_200
    finally:
        connection.connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, limit)


def test_explicit_call_in_the_same_transaction_adds_no_event(tables):
    account = Account.objects.create()
    connect(lambda place: place.name, Place)
    with transaction.atomic():
        Place.objects.bulk_create([Place(account=account, name="a")])
        emit_model_events(Place.objects.all(), "created")
    with transaction.atomic():
        Place.objects.update(name="b")
        emit_model_events(Place.objects.all())
    assert events() == [("created", "a"), ("updated", "b")]


@pytest.mark.parametrize(
    ("block", "expected"), [(transaction.atomic, ["created"]), (nullcontext, ["created", "updated"])]
)
def test_signal_that_the_project_sends_does_not_create_the_row_again(tables, block, expected):
    connect(FlatSerializer, Place)
    account = Account.objects.create()
    with block():
        (place,) = Place.objects.bulk_create([Place(account=account)])
        post_save.send(Place, instance=place, created=True, using="default")
    assert [action for action, _, _ in list_events()] == expected


def test_model_of_a_migration_emits_nothing(tables):
    connect(lambda label: label.name, Label)
    historical = ModelState.from_model(Label).render(Apps())
    historical.objects.bulk_create([historical(name="a")])
    assert historical.objects.update(name="b") == 1
    assert events() == []


def test_created_rows_have_the_attributes_of_their_instances(tables):
    connect(lambda label: [label.name, label.author], Label)
    labels = [Label(name="a"), Label(pk=77, name="b")]
    for label in labels:
        label.author = label.name.upper()
    Label.objects.bulk_create(labels)
    assert sorted(events()) == [("created", ["a", "A"]), ("created", ["b", "B"])]


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_error_of_the_serializer_undoes_the_write(tables, block):
    create_places(3)
    connect(lambda place: 1 // (place.rank - 12), Place)
    with pytest.raises(ZeroDivisionError), block():
        Place.objects.update(rank=F("rank") + 10)
    assert (Place.objects.aggregate(top=Max("rank")), events()) == ({"top": 2}, [])


def test_rows_before_a_caught_error_keep_their_events(tables):
    places = create_places(3)
    connect(lambda place: [place.pk, place.rank / (place.rank - 12)], Place)
    with transaction.atomic():
        Place.objects.update(rank=F("rank") + 10)
        with pytest.raises(ZeroDivisionError):
            emit("explicit", {})
        Place.objects.filter(rank=12).update(rank=13)
    assert [pk for pk, _ in updates()] == [place.pk for place in places]


def test_serializer_can_change_a_row_whose_event_waits_to_be_written(tables):
    first, second = create_places(2)

    def serialize(place):
        if place == second and place.name:
            Dish.objects.get_or_create(place=first)
        return [place.pk, place.dishes.count()]

    connect(serialize, Place, related=["dishes"])
    with transaction.atomic():
        for place in (first, second):
            place.name = "new"
            place.save()
    assert dict(updates()) == {first.pk: 1, second.pk: 0}


@pytest.mark.parametrize("key", ["b", Concat(F("key"), Value("b"))])
def test_new_primary_key_is_a_deletion_and_a_creation(tables, key):
    Site.objects.create(key="a")
    connect(lambda site: site.key, Site)
    assert Site.objects.update(key=key) == 1
    assert events() == [("deleted", "a"), ("created", Site.objects.get().key)]


def test_unpredictable_primary_key_is_rejected(tables):
    Label.objects.create(pk=1)
    connect(lambda label: label.pk, Label)
    with pytest.raises(OutboxError, match="cannot be known in advance"):
        Label.objects.update(id=Cast(Random() * 1e9, IntegerField()))
    assert (Label.objects.get().pk, events()) == (1, [])


def test_composite_primary_keys(tables):
    connect(lambda seat: [seat.row, seat.number, seat.name], Seat)
    with transaction.atomic():
        Seat.objects.create(row="1", number=1)
        Seat.objects.get().save()
    seats = [Seat(row=1, number=number, name="a") for number in (1, 2)]
    Seat.objects.bulk_create(
        seats, update_conflicts=True, unique_fields=["row", "number"], update_fields=["name"]
    )
    Seat.objects.filter(number=2).update(row=2)
    assert events() == [
        ("created", [1, 1, ""]),
        ("updated", [1, 1, "a"]),
        ("created", [1, 2, "a"]),
        ("deleted", [1, 2, "a"]),
        ("created", [2, 2, "a"]),
    ]


@pytest.mark.parametrize("tenant", ["host", lambda site: site.host])
@pytest.mark.parametrize("is_bulk", [False, True])
def test_generated_tenant(tables, tenant, is_bulk):
    site = Site.objects.create(key="a", name="Old")
    connect(lambda site: site.key, Site, tenant=tenant)
    site.name = "New"
    Site.objects.update(name="New") if is_bulk else site.save()
    assert list_events() == [("deleted", "old", "a"), ("created", "new", "a")]


def test_writes_through_the_parent_reach_a_connected_child(tables):
    old, new = Account.objects.create(), Account.objects.create()
    Cafe.objects.create(account=old)
    other = Place.objects.create(account=old)
    connect(lambda cafe: [cafe.name, cafe.labels.count()], Cafe, tenant="account_id")
    for place in Place.objects.all():
        place.name = "a"
        place.save()
        place.labels.create()
        place.account = new
        place.save()
    other.delete()
    assert list_events() == [
        ("updated", str(old.pk), ["a", 0]),
        ("updated", str(old.pk), ["a", 1]),
        ("deleted", str(old.pk), ["a", 1]),
        ("created", str(new.pk), ["a", 1]),
    ]


def test_database_cascade_emits_without_signals(tables, listen):
    column = Column.objects.create(board=Board.objects.create())
    parent = Card.objects.create(column=column, name="a")
    Card.objects.create(column=Column.objects.create(board=Board.objects.create()), parent=parent, name="b")
    signals = []
    for signal in (pre_delete, post_delete):
        listen(signal, Card, lambda **details: signals.append(details))
    connect(lambda card: card.name, Card)
    assert column.board.delete() == (1, {"bulk.Board": 1})
    assert (sorted(events()), signals) == ([("deleted", "a"), ("deleted", "b")], [])


def test_rows_that_a_receiver_moves_out_of_a_database_cascade_are_kept(tables, listen):
    old, new = (Column.objects.create(board=Board.objects.create()) for _ in range(2))
    Card.objects.bulk_create(Card(column=old, name=name) for name in ("kept", "lost"))
    listen(pre_delete, Board, lambda **_: Card.objects.filter(name="kept").update(column=new))
    connect(lambda card: card.name, Card)
    old.board.delete()
    assert events() == [("deleted", "lost")]
