"""If the system checks are silent, a row that passes `full_clean()` can be saved and deleted."""

import random
from datetime import date, time, timedelta
from decimal import Decimal
from inspect import signature
from uuid import UUID

import pytest
from django.apps.registry import Apps
from django.core.exceptions import ValidationError
from django.core.validators import MaxLengthValidator
from django.db import connection, models, transaction
from django.utils import timezone
from django.utils.translation import gettext_lazy

from tests.support.connect.model_events import connect
from tests.support.connect.models import Coupon, Order
from webhooks_app import conf, emit
from webhooks_app.checks.connected_models import check_connected_models
from webhooks_app.connect import bindings
from webhooks_app.connect.arguments import EmitArguments
from webhooks_app.events import write_waiting_events
from webhooks_app.exceptions import InvalidEvent
from webhooks_app.models import OutboxEntry

ARGUMENTS = sorted(signature(emit).parameters.keys() - {"type", "data", "using"})
registry = Apps(["tests.support.connect"])


def define_model(name, **fields):
    meta = type("Meta", (), {"app_label": "connect", "apps": registry})
    return type(f"Valid_{name}", (models.Model,), {"__module__": __name__, "Meta": meta, **fields})


def generate_texts():
    generator = random.Random(0)
    texts = ["", " ", " padded ", "two\r\nlines", "a,b", "é", "live", "test", "192.0.2.1", "2001:db8::1"]
    for length in (20, 64, 65, 128, 129, 200, 254, 256, 257, 1000):
        texts.append("x" * length)
        texts.append("@example.com".rjust(length, "x"))
        texts.append("https://example.com/".ljust(length, "x"))
        texts.append("".join(generator.choices("aZ9_-., \t\n\u200b'%\\é語😀", k=length)))
    return texts


TEXTS = generate_texts()
INTEGERS = [0, 1, -1, 2**15 - 1, 2**31 - 1, 2**63 - 1, -(2**63)]
# A timedelta stands for a time relative to now.
TIMES = [timedelta(days=days) for days in (-4000, -1, 0, 1, 4000)]
FIELDS = {
    **{f"char{size}": (models.CharField(max_length=size), TEXTS) for size in (20, 128, 129, 256, 257)},
    "blank": (models.CharField(max_length=20, blank=True), TEXTS),
    "null": (models.CharField(max_length=20, blank=True, null=True), TEXTS),
    "choice": (models.CharField(max_length=300, choices={"live": "Live", "test": "Test"}), TEXTS),
    "blank_choice": (models.CharField(max_length=20, choices={"live": "Live"}, blank=True), TEXTS),
    "grouped_choice": (models.TextField(choices={"Group": {"live": "Live", "a,b": "Both"}}), TEXTS),
    "text": (models.TextField(), TEXTS),
    "text_form_limit": (models.TextField(max_length=20), TEXTS),
    "text_validator": (models.TextField(validators=[MaxLengthValidator(20)]), TEXTS),
    "slug": (models.SlugField(max_length=64), TEXTS),
    "long_slug": (models.SlugField(max_length=65), TEXTS),
    "unicode_slug": (models.SlugField(allow_unicode=True), TEXTS),
    "email": (models.EmailField(), TEXTS),
    "url": (models.URLField(), TEXTS),
    "address": (models.GenericIPAddressField(blank=True, null=True), TEXTS),
    "file": (models.FileField(blank=True), ["", "a.pdf"]),
    "file_path": (models.FilePathField(), ["a b/c.pdf", "x" * 100]),
    "integer": (models.IntegerField(blank=True, null=True), INTEGERS),
    "small_integer": (models.PositiveSmallIntegerField(), INTEGERS),
    "big_integer": (models.BigIntegerField(), INTEGERS),
    "uuid": (models.UUIDField(), [UUID(int=0), UUID(int=2**128 - 1)]),
    "boolean": (models.BooleanField(), [False, True]),
    "float": (models.FloatField(), [0.0, 1.5]),
    "decimal": (models.DecimalField(max_digits=4, decimal_places=0), [Decimal(7)]),
    "date": (models.DateField(), [date(2026, 1, 1)]),
    "time": (models.TimeField(), [time(12)]),
    "datetime": (models.DateTimeField(blank=True, null=True), TIMES),
    "duration": (models.DurationField(), TIMES),
    "binary": (models.BinaryField(editable=True), [b"a"]),
    "json": (models.JSONField(blank=True, null=True), ["", "a", 1, [], ["a", "b"], {"a": 1}]),
}
MODELS = {name: define_model(name, value=field) for name, (field, _) in FIELDS.items()}


class AutomaticSlugField(models.SlugField):
    def pre_save(self, instance, add):
        return "automatic"


def define_child(name):
    """Return a model whose parent has the named field as its primary key."""
    field = FIELDS[name][0]
    key = type(field)(primary_key=True, **field.deconstruct()[3])
    parent = define_model(f"{name}_parent", value=key)
    return define_model(f"{name}_child", parent=models.ForeignKey(parent, models.CASCADE))


CHILDREN = {name: define_child(name) for name in ("big_integer", "uuid", "slug", "char128", "date")}
LongKeyChild = define_child("char129")
Slugged = define_model("slugged", slug=AutomaticSlugField(blank=True))
Paired = define_model(
    "paired", pk=models.CompositePrimaryKey("a", "b"), a=models.IntegerField(), b=models.IntegerField()
)
Stamped = define_model(
    "stamped",
    created=models.DateTimeField(auto_now_add=True),
    modified=models.DateTimeField(auto_now=True),
)


@pytest.fixture(scope="module")
def field_tables(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        for model in registry.get_models():
            editor.create_model(model)
    yield
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        for model in reversed(registry.get_models()):
            editor.delete_model(model)


def connect_and_check(model, **options):
    bindings.registry.clear()
    connect(lambda _: {}, model, **options)
    return [message.msg for message in check_connected_models(conf.current())]


def build_valid_rows(model, values):
    rows = []
    for value in [None, *values]:
        row = model(value=value)
        if model is MODELS["datetime"] and value is not None:
            row.value = timezone.now() + value
        if value is None and not model._meta.get_field("value").null:
            continue
        try:
            row.full_clean(validate_unique=False)
        except ValidationError:
            continue
        rows.append(row)
    assert rows
    return rows


def is_rejected(row, parent=None):
    with transaction.atomic():
        try:
            if parent is not None:
                parent.save()
            for write in (row.save, row.save, row.delete):
                write()
                write_waiting_events("default")
        except InvalidEvent:
            return True
        else:
            assert OutboxEntry.objects.exists()
            return False
        finally:
            transaction.set_rollback(True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("argument", "require_tenant"), [*((argument, False) for argument in ARGUMENTS), ("tenant", True)]
)
def test_check_warns_exactly_if_a_valid_row_fails(field_tables, db, settings, argument, require_tenant):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REQUIRE_TENANT": require_tenant}
    warned = {}
    failed = {}
    for name, model in MODELS.items():
        warned[name] = bool(connect_and_check(model, **{argument: "value"}))
        failed[name] = any(map(is_rejected, build_valid_rows(model, FIELDS[name][1])))
    for name, model in CHILDREN.items():
        for path in ("parent", "parent_id", "parent.pk"):
            parents = build_valid_rows(model.parent.field.related_model, FIELDS[name][1])
            warned[name, path] = bool(connect_and_check(model, **{argument: path}))
            failed[name, path] = any(is_rejected(model(parent=parent), parent) for parent in parents)
    assert warned == failed


@pytest.mark.slow
def test_any_field_can_be_compared(field_tables, db):
    for name, model in MODELS.items():
        if name != "file":  # The data cannot contain a file.
            connect(lambda row: {"value": row.value}, model, only_if_changed=["value"], include_previous=True)
            assert not any(map(is_rejected, build_valid_rows(model, FIELDS[name][1]))), name


@pytest.mark.parametrize("subject", ["name", lambda order: order.name, lambda _: gettext_lazy("")])
def test_blank_subject_means_no_subject(tables, subject):
    connect_and_check(Order, subject=subject)
    Order.objects.create(name="").delete()
    assert [entry.subject for entry in OutboxEntry.objects.all()] == [None, None]


@pytest.mark.parametrize("subject", [" ", " padded ", "two\nlines", 0])
def test_other_subjects_are_stored_unchanged(tables, subject):
    connect_and_check(Order, subject=lambda _: subject)
    Order.objects.create()
    assert OutboxEntry.objects.get().subject == str(subject)


@pytest.mark.parametrize(
    ("options", "path", "source"),
    [
        ({"tenant": "coupon.name"}, "tenant", 'tenant="coupon.name"'),
        ({"identity": "name"}, "identity", 'identity="name"'),
        ({"channels": lambda order: [order.name]}, "channels/0", "channels=<lambda>"),
        ({"owner": lambda order: ("order", order.name)}, "owner id", "owner=<lambda>"),
    ],
)
def test_blank_id_fails_and_the_error_names_its_source(tables, options, path, source):
    connect_and_check(Order, **options)
    with pytest.raises(InvalidEvent) as caught:
        Order.objects.create(coupon=Coupon.objects.create())
    assert caught.value.path == path
    assert f"connect_model(connect.Order, {source})" in str(caught.value)
    assert not Order.objects.exists()


@pytest.mark.parametrize(
    ("model", "options", "message"),
    [
        (Order, {"channels": "tags"}, "Order.tags is a manager"),
        (Order, {"subject": "lines.name"}, "Order.lines is a manager"),
        (Coupon, {"channels": "order_set"}, "Coupon.order_set is a manager"),
        (Order, {"subject": "__str__"}, "Order.__str__ is a method"),
        (Order, {"subject": "name.strip"}, "Order.name.strip is a method"),
        (MODELS["choice"], {"subject": "get_value_display"}, "is a method"),
        (Order, {"tenant": "coupon_id.name"}, 'Order.coupon_id has no attribute "name"'),
        (MODELS["json"], {"tenant": "value.account"}, 'has no attribute "account"'),
        (MODELS["blank"], {"tenant": "value"}, "Valid_blank.value is blank"),
        (MODELS["text"], {"subject": "value", "condition": bool}, "is too long"),
        (Paired, {"subject": "pk"}, "is a composite key"),
        (LongKeyChild, {"owner": "parent"}, "has a primary key that is too long"),
        (Stamped, {"occurred_at": "modified"}, "is in the past"),
        (Stamped, {"occurred_at": "created", "events": {"updated": "updated"}}, "is in the past"),
    ],
)
def test_warning_names_the_cause(model, options, message):
    [warning] = connect_and_check(model, **options)
    assert message in warning


@pytest.mark.parametrize(
    ("model", "options"),
    [
        (Order, {"tenant": "coupon_id", "owner": "invoice", "subject": "pk", "channels": "coupon"}),
        (Slugged, {"tenant": "slug"}),
        (MODELS["uuid"], {"event_id": "value.hex"}),
        (MODELS["file"], {"subject": "value.name"}),
        (MODELS["blank"], {"tenant": "value", "condition": lambda row: row.value}),
        (Stamped, {"occurred_at": "created", "events": {"created": "created"}}),
        (Stamped, {"occurred_at": "modified", "events": {"created": "created", "updated": "updated"}}),
    ],
)
def test_working_arguments_cause_no_warning(model, options):
    assert connect_and_check(model, **options) == []


def test_type_checkers_know_every_argument():
    assert sorted(EmitArguments.__annotations__) == ARGUMENTS


def test_naive_times_are_reported(settings):
    settings.USE_TZ = False
    [warning] = connect_and_check(Stamped, occurred_at="created", events={"created": "created"})
    assert "time zone" in warning


@pytest.mark.pg
@pytest.mark.parametrize(
    ("item", "size", "count"), [("slug", 10, 0), ("slug", 11, 1), ("uuid", None, 1), ("char20", 2, 1)]
)
def test_array_of_channels(item, size, count):
    from django.contrib.postgres.fields import ArrayField

    class Labeled(models.Model):
        labels = ArrayField(FIELDS[item][0].clone(), size=size, blank=True)

        class Meta:
            app_label = "connect"
            apps = Apps()

    assert len(connect_and_check(Labeled, channels="labels")) == count
