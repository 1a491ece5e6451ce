"""The private members of other libraries that the app relies on still exist.

If a library renames a method, the app's override silently stops running, together with any limit that it
enforces.
"""

import inspect
import pkgutil
import re
from collections.abc import Iterator
from importlib import import_module

import pytest
from django.utils.module_loading import import_string

import webhooks_app

# The members that the app overrides, assigns or calls.
PRIVATE_MEMBERS = {
    "amqp.Channel": "_basic_publish",
    "amqp.Connection": "_on_tune",
    "amqp.transport.TCPTransport": "_connect _set_socket_options",
    "django.core.handlers.base.BaseHandler": "_non_atomic_requests",
    "django.db.backends.base.base.BaseDatabaseWrapper": "_cursor",
    "django.db.backends.base.schema.BaseDatabaseSchemaEditor": "_create_index_name",
    "django.db.models.Model": "_do_update _save_table",
    "django.db.models.QuerySet": "_chain _db _for_write _hints _insert _result_cache",
    "django.db.models.deletion.Collector": "_has_signal_listeners",
    "django.db.transaction.Atomic": "_from_testcase",
    "django.dispatch.Signal": "_live_receivers",
    "django.forms.BaseForm": "_post_clean",
    "django.http.HttpRequest": "_body _post _read_started _stream",
    "django.middleware.csrf.CsrfViewMiddleware": "_origin_verified",
    "drf_spectacular.openapi.AutoSchema": """_get_request_body _get_serializer_field_meta _get_serializer_name
        _insert_field_validators _is_list_view _map_basic_serializer _map_response_type_hint _map_serializer
        _map_serializer_field""",
    "http.client.HTTPResponse": "_close_conn _read_status",
    "kafka.KafkaConsumer": "_fetcher _subscription",
    "kafka.KafkaProducer": "_sender _unregister_cleanup",
    "kafka.cluster.ClusterMetadata": "_need_update _topics",
    "kafka.net.compat.KafkaNetClient": "_manager",
    "kafka.net.connection.KafkaConnection": "_api_versions_idx",
    "kafka.net.manager.KafkaConnectionManager": "_build_transport _connect _conns _do_bootstrap",
    "kafka.net.transport.KafkaTCPTransport": "_protocol _read_from_sock _sock_recv",
    "kafka.protocol.parser.KafkaProtocol": "_max_frame_size",
    "kafka.record.default_records.DefaultRecordBatch": "_buffer _decompressed _next_record_index _pos",
    "nats.aio.client.Client": """_auth_configured _build_message _parse_header_lines _process_headers
        _process_info _ps _public_nkey""",
    "redis.Connection": "_connect",
    "rest_framework.request.Request": "_data _full_data _request",
    "rest_framework.serializers.Serializer": "_declared_fields",
    "urllib3.connection.HTTPConnection": "_new_conn",
}


def is_private(name):
    return name.startswith("_") and not name.endswith("_")


def has_member(library_class, name):
    """Instance attributes exist only in the source code of the class."""
    sources = (inspect.getsource(base) for base in library_class.__mro__ if is_python(base))
    return hasattr(library_class, name) or any(re.search(rf"[.\"']{name}\b", text) for text in sources)


def is_python(library_class):
    return any(map(inspect.isfunction, vars(library_class).values()))


def find_app_classes() -> Iterator[type]:
    for found in pkgutil.walk_packages(webhooks_app.__path__, "webhooks_app."):
        if ".migrations." not in found.name:
            members = vars(import_module(found.name)).values()
            yield from (
                member for member in members if inspect.isclass(member) and member.__module__ == found.name
            )


@pytest.mark.slow
@pytest.mark.parametrize("path", PRIVATE_MEMBERS)
def test_members_exist(path):
    library_class = import_string(path)
    assert [name for name in PRIVATE_MEMBERS[path].split() if not has_member(library_class, name)] == []


def test_missing_member_is_detected():
    client = import_string("amqp.transport.TCPTransport")
    assert has_member(client, "_read_buffer")
    assert not has_member(client, "_read_buf")


def test_every_override_is_listed_and_awaited_like_the_original():
    overrides = [
        (app_class, base, name)
        for app_class in set(find_app_classes())
        for name, member in vars(app_class).items()
        if is_private(name) and inspect.isfunction(member)
        for base in app_class.__mro__
        if not base.__module__.startswith("webhooks_app") and name in vars(base)
    ]
    assert len(overrides) > 20
    listed = {import_string(path): names.split() for path, names in PRIVATE_MEMBERS.items()}
    for app_class, base, name in overrides:
        assert any(issubclass(app_class, parent) and name in listed[parent] for parent in listed), name
        methods = (getattr(app_class, name), getattr(base, name))
        assert len(set(map(inspect.iscoroutinefunction, methods))) == 1, name
