"""Create, read and empty the project's tables and files, without the ORM."""

import re
import shutil
from functools import cache
from pathlib import Path

from django.conf import settings
from django.contrib.auth.models import User
from django.core.cache import cache as django_cache
from django.core.management import call_command
from django.db import connection

from webhooks_app.core.compression import decode_body

# Apps whose rows stay the same in all scenarios, and the app under test.
IGNORED_PREFIXES = ("auth_", "django_content_type", "django_migrations", "webhooks_app_")
TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d[\d.]*(Z|\+00:00)?|(?<=saved on )[^\"]+")
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def create_tables():
    call_command("migrate", run_syncdb=True, verbosity=0)
    User.objects.create_superuser("admin")


def mask(text):
    """Replace the values that differ between runs."""
    return UUID.sub("<uuid>", TIME.sub("<time>", text))


@cache
def list_tables():
    """Return the names of the project's tables in all schemas."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT schemaname, relname FROM pg_stat_user_tables")
        return [f"{schema}.{name}" for schema, name in cursor if not name.startswith(IGNORED_PREFIXES)]


def dump():
    """Return every stored row and file, as sorted lines."""
    selects = [f"SELECT '{name} ' || row_to_json(t) FROM {name} t" for name in list_tables()]
    rows = connection.connection.execute(" UNION ALL ".join(selects), prepare=True)
    files = [path for path in Path(settings.MEDIA_ROOT).rglob("*") if path.is_file()]
    return sorted([*(mask(row) for (row,) in rows), *(f"{path.name} {path.read_bytes()}" for path in files)])


def clear():
    """Delete every row and file, and restart the primary keys."""
    deletions = [f"DELETE FROM {name}" for name in [*list_tables(), "webhooks_app_outboxentry"]]
    restart = f"""SELECT setval(oid, 1, false) FROM pg_class
        WHERE relkind = 'S' AND relname !~ '^({"|".join(IGNORED_PREFIXES)})'"""
    with connection.cursor() as cursor:
        cursor.execute(";".join([*deletions, restart]))
    django_cache.clear()
    shutil.rmtree(settings.MEDIA_ROOT, ignore_errors=True)


def take_outbox_entries():
    """Remove the stored events, and return the tenant and the body of each one, in order."""
    query = """WITH taken AS (DELETE FROM webhooks_app_outboxentry RETURNING *)
        SELECT tenant_id, body FROM taken ORDER BY id"""
    return [(tenant, decode_body(body)) for tenant, body in connection.connection.execute(query)]
