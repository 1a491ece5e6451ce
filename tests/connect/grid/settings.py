"""The settings of the grid's project."""

from tests.compat.settings import *  # noqa: F403
from tests.compat.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.connect.grid"]
# The tables are created from the models, which is much faster.
MIGRATION_MODULES = {app.rpartition(".")[2]: None for app in INSTALLED_APPS}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
