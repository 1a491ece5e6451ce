"""The API stays out of a project's own drf-spectacular schema unless the project asks for it."""

from concurrent.futures import ThreadPoolExecutor

from django.urls import include, path
from drf_spectacular.drainage import GENERATOR_STATS
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.openapi import AutoSchema
from drf_spectacular.settings import patched_settings, spectacular_settings
from openapi_spec_validator import validate
from rest_framework import generics, serializers

from webhooks_app.api.schema import Generator, document
from webhooks_app.event_types.spectacular import isolated_settings


class EventSerializer(serializers.Serializer):
    venue = serializers.CharField()


class EventView(generics.RetrieveAPIView):
    serializer_class = EventSerializer
    schema = AutoSchema()


def project_schema(urlconf):
    patterns = [path("event", EventView.as_view()), path("webhooks/", include(urlconf))]
    schema = SchemaGenerator(patterns=patterns).get_schema(public=True)
    assert not GENERATOR_STATS
    validate(schema)
    return schema


def test_api_is_excluded_by_default():
    schema = project_schema("webhooks_app.urls")
    assert list(schema["paths"]) == ["/event"]
    assert list(schema["components"]["schemas"]) == ["Event"]


def test_included_api_has_prefixed_components():
    schema = project_schema("webhooks_app.api.urls")
    assert "/webhooks/v1/events" in schema["paths"]
    components = schema["components"]["schemas"]
    assert [name for name in components if not name.startswith("WebhooksApp")] == ["Event"]
    assert list(components["Event"]["properties"]) == ["venue"]


def test_own_schema_and_project_settings_do_not_affect_each_other():
    expected = document()
    with patched_settings({"TITLE": "Shop", "COMPONENT_SPLIT_REQUEST": True}):
        assert Generator().get_schema() == expected
        with isolated_settings({"TITLE": "Webhooks"}), ThreadPoolExecutor() as other_thread:
            assert other_thread.submit(lambda: spectacular_settings.TITLE).result() == "Shop"
        assert spectacular_settings.TITLE == "Shop"
