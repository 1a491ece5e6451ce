"""A project on MariaDB. The app has a PostgreSQL database of its own, behind PgBouncer."""

import pymysql

from .base import *  # noqa: F403
from .base import DATABASES, WEBHOOKS, env

pymysql.install_as_MySQLdb()

DATABASES["webhooks"] = {**env.db("WEBHOOKS_DATABASE_URL"), "DISABLE_SERVER_SIDE_CURSORS": True}
DATABASE_ROUTERS = ["webhooks_app.db.routers.DedicatedDatabaseRouter"]
WEBHOOKS |= {"DATABASE": "webhooks", "OUTBOX_DATABASES": ["webhooks"]}
