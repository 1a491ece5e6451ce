"""The examples and descriptions that are generated from a serializer."""

from datetime import timedelta
from ipaddress import IPv4Interface, IPv4Network, IPv6Interface, IPv6Network

import pydantic
import pytest
from django.apps.registry import Apps
from django.db import models
from rest_framework import serializers

from webhooks_app.core.schemas.changes import find_breaking_changes
from webhooks_app.core.schemas.examples import build_example
from webhooks_app.core.schemas.refs import normalize
from webhooks_app.event_types.schemas import build_schema
from webhooks_app.pages.schema_tables import field_rows, render_description


class Monitor(models.Model):
    timeout = models.DurationField()

    class Meta:
        app_label = "catalog"
        apps = Apps()


def describe(field):
    class MonitorSerializer(serializers.ModelSerializer):
        value = field

        class Meta:
            model = Monitor
            fields = ("value",)

    return normalize(build_schema("monitor.created", MonitorSerializer))


@pytest.mark.parametrize(
    ("field", "expected"),
    [
        (serializers.DurationField(), "01:00:00"),
        (serializers.DurationField(allow_null=True), "01:00:00"),
        (serializers.DurationField(min_value=timedelta(days=1)), "1 00:00:00"),
        (serializers.ListField(child=serializers.DurationField()), ["01:00:00"]),
        (serializers.ReadOnlyField(source="timeout"), "P0DT01H00M00S"),
        (serializers.IPAddressField(), "192.0.2.1"),
        (serializers.IPAddressField(allow_blank=True, allow_null=True), "192.0.2.1"),
        (serializers.UUIDField(format="hex"), "3f2a9c1e7b4d4e8a9c6f1d2e3f4a5b6c"),
        (serializers.DateTimeField(format="%Y-%m-%d %H:%M"), "2026-10-01 12:00"),
        (serializers.DateField(format="%d.%m.%Y"), "01.10.2026"),
        (serializers.TimeField(format="%H:%M"), "12:00"),
    ],
)
def test_example_has_the_format_of_real_events(field, expected):
    assert build_example(describe(field)) == {"value": expected}


def test_example_is_not_a_breaking_change():
    without_example = describe(serializers.CharField())
    assert not find_breaking_changes(without_example, describe(serializers.DurationField()))


@pytest.mark.parametrize(
    "annotation",
    [
        timedelta,
        tuple[int, str],
        IPv4Interface,
        IPv4Network,
        IPv6Interface,
        IPv6Network,
        pydantic.IPvAnyAddress,
        pydantic.IPvAnyInterface,
        pydantic.IPvAnyNetwork,
        pydantic.UUID4,
        pydantic.Base64Str,
    ],
)
def test_pydantic_accepts_the_example(annotation):
    model = pydantic.create_model("Data", value=(annotation, ...))
    model.model_validate(build_example(normalize(build_schema("monitor.created", model))))


def test_each_choice_has_a_line():
    schema = describe(serializers.ChoiceField([("up", "Up"), ("down", "<Down>")], help_text="The state."))
    [row] = field_rows(schema, schema)
    assert row["description"] == "The state.<br><code>up</code> - Up<br><code>down</code> - &lt;Down&gt;"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("* `1` - Low\n* `2` - High", "<code>1</code> - Low<br><code>2</code> - High"),
        ("One of:\r\n  - a\r\n  - b\r\n\r\nOr none.", "One of:<br>a<br>b<br>Or none."),
        ("A wrapped\nsentence: 2 * 3 - 1.", "A wrapped\nsentence: 2 * 3 - 1."),
        ("-1 means *never*.", "-1 means *never*."),
    ],
)
def test_only_list_items_and_paragraphs_start_a_line(text, expected):
    assert render_description(text) == expected
