"""Find the configuration and the unfinished work that reversing a migration would lose.

Every column of the endpoint table is configuration unless `COLUMN_TESTS` says otherwise, so a migration that adds
one needs no entry here. Other losses need an entry in `FINDERS`. That includes values in existing columns that the
previous release cannot read, which belong to the first migration after that release.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from django.db import connections, router
from django.db.migrations import AddField, Migration
from django.db.models import Q
from django.utils import timezone

from .. import conf
from ..core.events.versions import PINNED_TYPES, PinnedVersions, read_pinned_versions
from ..core.json import stored_json
from ..core.secrets.encryption import EncryptionError
from ..core.secrets.references import is_stored_reference
from ..core.signing.keys import TextSecret
from ..db.mysql.schema import is_outbox
from ..destinations.encryption import CREDENTIAL_FIELDS, decrypt_credential, decrypt_header, decrypt_secret
from ..destinations.kinds import KINDS, load_brokers
from ..event_types import get_schema_versions

APP_LABEL: Final = "webhooks_app"
FORMATS_OF_0_2: Final = {"envelope", "cloudevents", "cloudevents-binary", "raw", "a2a", "mcp"}
FORMATS_NEW_IN_0_4: Final = {"django-webhook2"}
SCHEMES_OF_0_2: Final = {"v1", "v1a", "sha256", "rfc9421", "rfc9421-es256"}


class Use(NamedTuple):
    """A feature and the IDs of the objects that use it."""

    description: str
    ids: list[str]


class Tables(NamedTuple):
    """The app's tables in one database, as the applied migrations define them."""

    apps: Any
    connection: Any

    def read(self, model_name: str, *fields: str, where: Q | None = None) -> list[tuple[Any, ...]]:
        """Return the values of some fields, or no rows if the table or a column does not exist.

        The rollback can start at any migration, and an interrupted rollback may have dropped a column.
        """
        try:
            model = self.apps.get_model(APP_LABEL, model_name)
        except LookupError:
            return []
        if not router.allow_migrate_model(self.connection.alias, model):
            return []
        present = self._read_columns(model._meta.db_table)
        names = {field.name for field in model._meta.concrete_fields if field.column in present}
        if not names.issuperset(field.partition("__")[0] for field in fields):
            return []
        return list(
            model._base_manager.using(self.connection.alias).filter(where or Q()).values_list(*fields)
        )

    def read_ids(self, model_name: str, field: str, where: Q | None = None) -> list[str]:
        """Return the values of one field."""
        return [value for (value,) in self.read(model_name, field, where=where)]

    def find_endpoints(self, field: str, is_used: Callable[[Any], object]) -> list[str]:
        """Return the IDs of the endpoints in which a field has a value that passes a test."""
        rows = self.read("endpoint", "public_id", field, where=Q(deleted_at=None))
        return [public_id for public_id, value in rows if is_used(value)]

    def read_keys(self) -> list[tuple[Any, ...]]:
        """Return the endpoint ID, version, schemes and encrypted value of each signing key that is in use."""
        where = Q(endpoint__deleted_at=None) & (Q(expires_at=None) | Q(expires_at__gt=timezone.now()))
        return self.read("endpointsecret", "endpoint__public_id", "version", "scheme", "sealed", where=where)

    def _read_columns(self, table: str) -> set[str]:
        introspection = self.connection.introspection
        with self.connection.cursor() as cursor:
            if table not in introspection.table_names(cursor):
                return set()
            return {column.name for column in introspection.get_table_description(cursor, table)}


def find_migration_uses(tables: Tables, migration: Migration) -> Iterator[Use]:
    """Yield everything that reversing a migration would lose."""
    for operation in migration.operations:
        if isinstance(operation, AddField):
            yield from find_column_uses(tables, operation)
    for name in [name for _, name in migration.replaces] or [migration.name]:
        if name in FINDERS:
            yield from FINDERS[name](tables)


def find_column_uses(tables: Tables, operation: AddField) -> Iterator[Use]:
    """Yield the endpoints that have a value in the column that an operation added."""
    if operation.model_name_lower != "endpoint":
        return
    default = operation.field.get_default() if operation.field.has_default() else operation.field.db_default

    def is_set(value: Any) -> bool:
        return value not in (None, "", {}, default) and (value is not False or default is True)

    description, is_used = COLUMN_TESTS.get(operation.name, (f"`{operation.name}`", is_set))
    yield Use(f"Endpoints with {description}", tables.find_endpoints(operation.name, is_used))


def _read_current_format(formats: Any) -> Mapping[str, Any]:
    history = stored_json.read_formats(formats)
    return history[0] if history else {"format": "envelope", "payload_mode": "thin"}


def _has_format_options(formats: Any) -> bool:
    current = _read_current_format(formats)
    return (current["format"], current["payload_mode"]) != ("envelope", "thin")


def _is_pinned_to_old_versions(formats: Any) -> bool:
    settings = conf.load()[0]
    pinned = read_pinned_versions(
        _read_current_format(formats), pins_snapshots=settings.PIN_SNAPSHOT_ENDPOINTS
    )
    return pinned not in (
        None,
        PinnedVersions(settings.API_VERSION, frozenset(get_schema_versions().items())),
    )


def _has_several_hosts(url: str) -> bool:
    return "," in url.partition("://")[2].partition("/")[0].partition("?")[0]


def _find_schemes_except(tables: Tables, known: set[str]) -> list[str]:
    return [public_id for public_id, _, schemes, _ in tables.read_keys() if set(schemes.split()) - known]


def _find_formats(tables: Tables, is_unknown: Callable[[str], bool]) -> list[str]:
    """A pending delivery keeps the format that its endpoint had when the delivery was created."""
    ids = tables.find_endpoints("formats", lambda value: is_unknown(_read_current_format(value)["format"]))
    earlier = set(
        tables.find_endpoints(
            "formats",
            lambda value: any(is_unknown(entry["format"]) for entry in stored_json.read_formats(value)),
        )
    )
    for public_id in earlier.difference(ids):
        where = Q(public_id=public_id, deliveries__state="pending")
        ids += tables.read_ids("endpoint", "public_id", where)[:1]
    return ids


def _decrypt_secrets(tables: Tables) -> Iterator[tuple[str, str, bool]]:
    """Yield the owner's ID, the value and whether it is a signing key, for each secret that can be decrypted."""
    for public_id, version, _, sealed in tables.read_keys():
        with suppress(EncryptionError):
            yield public_id, decrypt_secret(public_id, version, sealed), True
    for public_id, headers in tables.read("endpoint", "public_id", "headers", where=Q(deleted_at=None)):
        for header in stored_json.read_headers(headers):
            with suppress(EncryptionError, KeyError):
                yield public_id, decrypt_header(public_id, header["name"], header["sealed"]), False
    logins = tables.read("endpoint", "public_id", "authentication", where=Q(deleted_at=None))
    for public_id, stored in logins + tables.read("topicsubscription", "public_id", "authentication"):
        for section, field in CREDENTIAL_FIELDS.items():
            with suppress(EncryptionError, KeyError, TypeError):
                yield public_id, decrypt_credential(public_id, field, stored[section]["sealed"]), False


def _find_everything(tables: Tables) -> Iterator[Use]:
    yield Use("Endpoints", tables.read_ids("endpoint", "public_id", Q(deleted_at=None)))
    yield Use("API keys", tables.read_ids("apikey", "public_id", Q(revoked_at=None)))
    yield Use("Tenants that belong to a partner", tables.read_ids("tenant", "id", ~Q(partner=None)))


def _find_unknown_to_0_1(tables: Tables) -> Iterator[Use]:
    yield Use("Endpoints that are not HTTP", tables.find_endpoints("kind", lambda kind: kind != "https"))


def _find_signature_schemes(tables: Tables) -> Iterator[Use]:
    yield Use("Endpoints with a signature scheme other than `v1`", _find_schemes_except(tables, {"v1"}))


def _find_inbound_events(tables: Tables) -> Iterator[Use]:
    unhandled = Q(state__in=["pending", "failed"], body__isnull=False)
    yield Use("Inbound events that are not handled", tables.read_ids("inboundevent", "event_id", unhandled))


def _find_topics(tables: Tables) -> Iterator[Use]:
    yield Use("Topic subscriptions", tables.read_ids("topicsubscription", "public_id"))


def _find_unknown_to_0_2(tables: Tables) -> Iterator[Use]:
    # Version 0.2.0 ignores such a format together with its payload mode, and so sends every field.
    yield Use(
        "Endpoints that use, or have pending deliveries in, a format that 0.2.0 does not have",
        _find_formats(tables, lambda name: name not in FORMATS_OF_0_2),
    )
    yield Use(
        "Endpoints with a signature scheme that 0.2.0 does not have",
        _find_schemes_except(tables, SCHEMES_OF_0_2),
    )
    secrets = list(_decrypt_secrets(tables))
    yield Use(
        "Endpoints with a signing secret that is not a `whsec_` value",
        [owner for owner, text, is_key in secrets if is_key and text.startswith(TextSecret.STORAGE_PREFIX)],
    )
    yield Use(
        "Endpoints and topic subscriptions with a secret reference",
        [owner for owner, text, _ in secrets if is_stored_reference(text)],
    )
    topics = tables.read("topicsubscription", "public_id", "url")
    yield Use(
        "Endpoints and topic subscriptions with several hosts in the URL",
        tables.find_endpoints("url", _has_several_hosts)
        + [public_id for public_id, url in topics if _has_several_hosts(url)],
    )


def _find_roles(tables: Tables) -> Iterator[Use]:
    ids = tables.find_endpoints(
        "authentication", lambda value: stored_json.read_object(value).get("role_arn")
    )
    yield Use("Endpoints with an IAM role", ids)


def _find_pinned_versions(tables: Tables) -> Iterator[Use]:
    ids = tables.find_endpoints("formats", _is_pinned_to_old_versions)
    yield Use("Endpoints that are pinned to an earlier payload version", ids)


def _find_unknown_to_0_3(tables: Tables) -> Iterator[Use]:
    ids = _find_formats(tables, lambda name: name in FORMATS_NEW_IN_0_4)
    yield Use("Endpoints that use, or have pending deliveries in, a format that 0.3.0 does not have", ids)
    yield from _find_events_in_mysql(tables)


def _find_events_in_mysql(tables: Tables) -> Iterator[Use]:
    """Version 0.3.0 cannot read a MySQL outbox, which also holds the payloads of fanned-out events."""
    settings = conf.load()[0]
    if tables.connection.alias != settings.DATABASE:
        return
    for alias in filter(is_outbox, settings.OUTBOX_DATABASES):
        place = f"in the MySQL database {alias!r}"
        yield Use(f"Events that are quarantined or wait for fan-out {place}", _read_waiting_events(alias))
        pending = Q(state="pending", event__outbox_alias=alias)
        yield Use(
            f"Events with pending deliveries whose payload is {place}",
            tables.read_ids("delivery", "event__public_id", pending),
        )


def _read_waiting_events(alias: str) -> list[str]:
    """The routers keep historical models out of MySQL, so `Tables` cannot read this table."""
    connection = connections[alias]
    with connection.cursor() as cursor:
        if "webhooks_app_outboxentry" not in connection.introspection.table_names(cursor):
            return []
        cursor.execute("SELECT event_id FROM webhooks_app_outboxentry WHERE dispatched_at IS NULL")
        return [event_id for (event_id,) in cursor.fetchall()]


def _find_broadcasts(tables: Tables) -> Iterator[Use]:
    unfinished = Q(kind="broadcast", state__in=["queued", "running"])
    ids = tables.read_ids("job", "public_id", unfinished)
    ids += tables.read_ids("outboxentry", "event_id", Q(type="webhook.broadcast", dispatched_at=None))
    yield Use("Broadcasts that have not finished", ids)


def _find_repair_jobs(tables: Tables) -> Iterator[Use]:
    unfinished = Q(kind__in=["withdraw", "recover_all"], state__in=["queued", "running"])
    ids = tables.read_ids("job", "public_id", unfinished)
    yield Use("Withdrawals and recoveries of all endpoints that have not finished", ids)


def _has_oauth_resource(authentication: Any) -> bool:
    oauth = stored_json.read_object(authentication).get("oauth")
    return bool(stored_json.read_object(oauth).get("resource"))


def _find_unknown_to_0_5(tables: Tables) -> Iterator[Use]:
    yield from _find_repair_jobs(tables)
    yield Use(
        "Endpoints with an OAuth `resource`", tables.find_endpoints("authentication", _has_oauth_resource)
    )
    if conf.load()[0].OWNER_EMAILS and tables.read_ids("pipelinelock", "name", Q(name="isolated_copy")):
        yield Use("Settings with which this isolated copy would email real customers", ["OWNER_EMAILS"])
    # Version 0.5.0 fails these deliveries as `invalid_url`, unless the project's own class sends them.
    own_classes = tuple(name for name in conf.load()[0].DESTINATIONS if name not in KINDS)
    if all(broker.kind != "pubsub" for broker in load_brokers(own_classes).values()):
        yield Use("Google Pub/Sub endpoints", tables.find_endpoints("kind", lambda kind: kind == "pubsub"))


def _find_delayed_events(tables: Tables) -> Iterator[Use]:
    """Version 0.3.0 would send an outbox entry immediately, and would never send a waiting delivery."""
    waiting = Q(state="pending", priority=4)
    ids = tables.read_ids("delivery", "event__public_id", waiting)
    entries = tables.read("outboxentry", "event_id", "deliver_at", where=Q(dispatched_at=None))
    ids += [event_id for event_id, deliver_at in entries if deliver_at]
    yield Use("Delayed or debounced events that are still waiting", sorted(set(ids)))


def _find_tenant_rates(tables: Tables) -> Iterator[Use]:
    rates = tables.read("tenant", "id", "rate_per_second")
    yield Use("Tenants with their own rate limit", [pk for pk, rate in rates if rate is not None])


def _find_pinned_types(tables: Tables) -> Iterator[Use]:
    """Version 0.9.0 would also keep these endpoints on earlier versions of the API and of the other types."""
    ids = tables.find_endpoints("formats", lambda value: PINNED_TYPES in _read_current_format(value))
    yield Use("Endpoints that are pinned for single types (run webhooks_pin again without --only)", ids)


COLUMN_TESTS: Final[Mapping[str, tuple[str, Callable[[Any], object]]]] = {
    "formats": ("a `format` or `payload_mode` other than the default", _has_format_options),
    "pull_token_sha256": ("a pull token", bool),
    "sealed_url": ("an encrypted chat URL", bool),
    # The app derives these two.
    "chosen_by_partner": ("", lambda value: False),
    "snapshots": ("", lambda value: False),
}
FINDERS: Final[Mapping[str, Callable[[Tables], Iterator[Use]]]] = {
    "0001_initial": _find_everything,
    "0008_alarms_and_indexes": _find_unknown_to_0_1,
    "0017_signatures_and_formats": _find_signature_schemes,
    "0021_inbound_events": _find_inbound_events,
    "0023_topics": _find_topics,
    "0025_recovered_deliveries": _find_unknown_to_0_2,
    "0030_aws_external_ids": _find_roles,
    "0033_pin_snapshot_versions": _find_pinned_versions,
    "0039_progress": _find_unknown_to_0_3,
    "0044_broadcasts": _find_broadcasts,
    "0045_delays": _find_delayed_events,
    "0048_repair_jobs": _find_unknown_to_0_5,
    "0052_tenant_rates": _find_tenant_rates,
    "0054_outbox_by_transaction": _find_pinned_types,
}
