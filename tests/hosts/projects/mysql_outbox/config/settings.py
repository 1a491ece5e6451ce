"""A project on MariaDB that moves its outbox there. Deliveries stay in PostgreSQL."""

import pymysql

from .base import *  # noqa: F403
from .base import DATABASES, WEBHOOKS, env

pymysql.install_as_MySQLdb()

DATABASES["webhooks"] = env.db("WEBHOOKS_DATABASE_URL")
DATABASE_ROUTERS = ["webhooks_app.db.routers.DedicatedDatabaseRouter"]
WEBHOOKS |= {"DATABASE": "webhooks", "OUTBOX_DATABASES": ["webhooks"]}
if env.bool("HAS_SWITCHED", default=False):
    WEBHOOKS |= {"OUTBOX_DATABASES": ["default", "webhooks"], "EMIT_DATABASE": "default"}
