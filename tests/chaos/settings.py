"""The end-to-end settings, with the outbox database in OUTBOX_URL and, if USE_POOL is set, Django's pool."""

import os

import pymysql

from tests.e2e.settings import *  # noqa: F403
from tests.e2e.settings import ALIAS, DATABASES, database

OUTBOX = "shop"

if url := os.environ.get("OUTBOX_URL"):
    pymysql.install_as_MySQLdb()
    DATABASES[OUTBOX] = database(url)
if os.environ.get("USE_POOL"):
    DATABASES[ALIAS]["OPTIONS"] = {"pool": {"min_size": 0, "max_size": 4}}
