"""What the project's code does during a write."""

from contextlib import suppress

from django.db import DatabaseError, connection, transaction
from django.db.models.expressions import RawSQL

from .models import Log

INSERT = f"INTO {Log._meta.db_table} (name) VALUES ('taken')"
# A failing statement that ends the whole transaction, as a deadlock does on MariaDB.
FATAL_STATEMENTS = {
    "postgresql": f"INSERT {INSERT}",
    "sqlite": f"INSERT OR ROLLBACK {INSERT}",
    "mysql": "BEGIN NOT ATOMIC ROLLBACK; SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213; END",
}


def catch_in_own_atomic():
    with suppress(DatabaseError), transaction.atomic():
        Log.objects.create(name="taken")


def write_in_own_atomic():
    with transaction.atomic():
        Log.objects.create(name="written")


def catch_write():
    with suppress(DatabaseError):
        Log.objects.create(name="taken")


def catch_read():
    with suppress(DatabaseError):
        Log.objects.filter(name=RawSQL("missing_column", [])).first()


def catch_statement(statement):
    with suppress(DatabaseError), connection.cursor() as cursor:
        cursor.execute(statement)


def fail():
    raise LookupError("The project's code has failed.")


FUNCTIONS = {
    "catch in own atomic": catch_in_own_atomic,
    "write in own atomic": write_in_own_atomic,
    "write on commit": lambda: transaction.on_commit(write_in_own_atomic),
    "catch a write": catch_write,
    "catch a read": catch_read,
    "catch a raw query": lambda: catch_statement(f"INSERT {INSERT}"),
    "catch the end of the transaction": lambda: catch_statement(FATAL_STATEMENTS[connection.vendor]),
    "raise": fail,
    "set_rollback": lambda: transaction.set_rollback(True),
    "close the connection": lambda: connection.close(),
}
