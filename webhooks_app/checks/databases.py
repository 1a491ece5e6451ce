"""Checks of the databases that store the outbox and the deliveries."""

from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Any

from django.conf import settings as django_settings
from django.core.checks import CheckMessage
from django.db import connections

from .. import conf
from .messages import build_message

SUPPORTED_DATABASES = ("postgresql", "sqlite")


def check_databases(settings: conf.Settings) -> Iterator[CheckMessage]:
    setting_by_alias = dict.fromkeys(settings.OUTBOX_DATABASES, "OUTBOX_DATABASES") | {
        settings.DATABASE: "DATABASE"
    }
    for alias, setting_name in setting_by_alias.items():
        if alias not in django_settings.DATABASES:
            yield build_message(
                "E003",
                f'WEBHOOKS["{setting_name}"] refers to the database "{alias}", which is not in DATABASES.',
                f"Known aliases: {', '.join(sorted(django_settings.DATABASES))}.",
            )
            continue
        vendor = connections[alias].vendor
        if vendor == "mysql" and alias != settings.DATABASE:
            yield from _check_mysql_options(alias, django_settings.DATABASES[alias])
        elif vendor not in SUPPORTED_DATABASES:
            yield build_message(
                "E004",
                f'WEBHOOKS["{setting_name}"] refers to the {vendor} database "{alias}". '
                "Only PostgreSQL and SQLite are supported, and MySQL and MariaDB for an outbox.",
                "Add a PostgreSQL database, name it in both DATABASE and OUTBOX_DATABASES, and add "
                '"webhooks_app.db.routers.DedicatedDatabaseRouter" to DATABASE_ROUTERS. To commit events '
                "together with data in MySQL, also name that database in OUTBOX_DATABASES and EMIT_DATABASE.",
            )
        # With QUEUE = "inline", no worker process competes for SQLite's write lock, so the checks below are
        # not needed.
        elif vendor == "sqlite" and settings.QUEUE != "inline":
            yield from _check_sqlite_options(alias, django_settings.DATABASES[alias])


def check_compression(settings: conf.Settings) -> Iterator[CheckMessage]:
    aliases = {settings.DATABASE, *settings.OUTBOX_DATABASES} & django_settings.DATABASES.keys()
    if all(connections[alias].vendor != "postgresql" for alias in aliases):
        return
    try:
        import_module("compression.zstd")
    except ImportError:
        yield build_message(
            "E018",
            "This Python lacks the module compression.zstd, which the app needs on PostgreSQL.",
            "Use an official build of Python, or install Zstandard's headers (libzstd-dev on Debian) and "
            "build Python again.",
        )


def check_emit_database(settings: conf.Settings) -> Iterator[CheckMessage]:
    if settings.EMIT_DATABASE is not None and settings.EMIT_DATABASE not in settings.OUTBOX_DATABASES:
        yield build_message(
            "E003",
            f'WEBHOOKS["EMIT_DATABASE"] refers to the database "{settings.EMIT_DATABASE}", '
            "which is not in OUTBOX_DATABASES.",
            "Add it to OUTBOX_DATABASES, and run migrate for it.",
        )


def _check_mysql_options(alias: str, database: Mapping[str, Any]) -> Iterator[CheckMessage]:
    charset = (database.get("OPTIONS") or {}).get("charset", "utf8mb4")
    if charset.lower() != "utf8mb4":
        yield build_message(
            "E004",
            f'The connection to the outbox database "{alias}" uses the character set {charset}, '
            "which cannot represent every ID.",
            'Set "charset" to "utf8mb4" in the OPTIONS of the database. Your tables need no change.',
        )


def _check_sqlite_options(alias: str, database: Mapping[str, Any]) -> Iterator[CheckMessage]:
    options = database.get("OPTIONS") or {}
    if str(options.get("transaction_mode", "")).upper() not in {"IMMEDIATE", "EXCLUSIVE"}:
        yield build_message(
            "W002",
            f'Transactions in the SQLite database "{alias}" can fail while a worker is writing.',
            'Add "transaction_mode": "IMMEDIATE" to the OPTIONS of the database.',
        )
    is_in_memory = ":memory:" in str(database["NAME"]) or "mode=memory" in str(database["NAME"])
    pragmas = "".join(str(options.get("init_command", "")).lower().split())
    if not is_in_memory and "journal_mode=wal" not in pragmas:
        yield build_message(
            "W003",
            f'The SQLite database "{alias}" has no write-ahead log, so readers and writers block each other.',
            'Add "init_command": "PRAGMA journal_mode=WAL;" to the OPTIONS of the database.',
        )


def check_time_zones(settings: conf.Settings) -> Iterator[CheckMessage]:
    if not django_settings.USE_TZ:
        yield build_message(
            "E013",
            "USE_TZ is False, but webhooks_app requires time-zone-aware datetimes.",
            "Set USE_TZ = True. TIME_ZONE still controls the time zone that templates display.",
        )


def check_tenant_schemas(settings: conf.Settings) -> Iterator[CheckMessage]:
    """Report django-tenants setups that write events to a schema that workers do not read."""
    if any(name.partition(".")[0] == "webhooks_app" for name in _list_tenant_apps()):
        yield build_message(
            "E017",
            "webhooks_app is installed in tenant schemas, but workers read only the public schema.",
            "List webhooks_app in SHARED_APPS only, not in TENANT_APPS, and pass the tenant to emit().",
        )


def _list_tenant_apps() -> list[str]:
    """Return the apps that django-tenants installs in the schema of each tenant."""
    if not getattr(django_settings, "HAS_MULTI_TYPE_TENANTS", False):
        return list(getattr(django_settings, "TENANT_APPS", ()))
    public_schema = getattr(django_settings, "PUBLIC_SCHEMA_NAME", "public")
    tenant_types = getattr(django_settings, "TENANT_TYPES", {})
    return [
        app
        for name, options in tenant_types.items()
        if name != public_schema
        for app in options.get("APPS", ())
    ]


CHECKS = (check_databases, check_compression, check_emit_database, check_time_zones, check_tenant_schemas)
