"""The settings of the grid's project. COMPAT_MODE is "without the app" or "connected"."""

import os

import pymysql

from tests.compat.settings import *  # noqa: F403
from tests.compat.settings import WEBHOOKS

pymysql.install_as_MySQLdb()

MODE = os.environ["COMPAT_MODE"]
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "tests.connect.transactions"]
if MODE != "without the app":
    INSTALLED_APPS.append("webhooks_app")
# The tables are created from the models, which is much faster.
MIGRATION_MODULES = {app.rpartition(".")[2]: None for app in INSTALLED_APPS}
ALLOWED_HOSTS = ["testserver"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
if "COMPAT_DELIVERY_URL" in os.environ:  # MariaDB can hold only an outbox.
    DATABASES["delivery"] = environ.Env.db_url_config(os.environ["COMPAT_DELIVERY_URL"])  # noqa: F405
    DATABASES["default"]["ATOMIC_REQUESTS"] = True  # noqa: F405
    WEBHOOKS = WEBHOOKS | {"DATABASE": "delivery", "OUTBOX_DATABASES": ["default", "delivery"]}
