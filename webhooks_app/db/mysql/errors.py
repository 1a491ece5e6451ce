"""MySQL's and MariaDB's error numbers, and the equivalent SQLSTATE codes of PostgreSQL."""

DUPLICATE_KEY = 1062
LOCK_WAIT_TIMEOUT = 1205
NO_SUCH_SAVEPOINT = 1305
# These errors roll back the whole transaction: a serialization failure, a full lock table and a deadlock.
TRANSACTION_ROLLBACKS = (1020, 1206, 1213)

_DRIVERS = ("MySQLdb", "pymysql")
# MySQL's own SQLSTATE is "HY000" for most of these errors, and mysqlclient does not report it.
_NUMBERS_BY_STATE = {
    "40001": (1020,),  # MariaDB's serialization failure.
    "40P01": (1213,),  # Deadlock.
    "55P03": (1205,),  # Lock timeout.
    "42P01": (1146,),  # Undefined table.
    "42703": (1054,),  # Undefined column.
    "25006": (1290, 1792, 1836),  # A write on a read-only server.
    "08006": (0, 1053, 1927, 2002, 2003, 2006, 2013, 4031),  # The connection failed or is closed.
}
STATE_BY_NUMBER = {number: state for state, numbers in _NUMBERS_BY_STATE.items() for number in numbers}


def get_error_number(error: BaseException) -> int | None:
    """Return the MySQL error number behind one of Django's database errors, or None for other errors."""
    cause = error.__cause__
    if cause is None or type(cause).__module__.partition(".")[0] not in _DRIVERS:
        return None
    return cause.args[0] if cause.args and isinstance(cause.args[0], int) else None
