"""Keep django-cachalot from caching the app's tables.

Workers write without Django's cursor, so the package would not notice their changes, and pages would keep
showing old states.
"""

from django.conf import settings
from django.utils.module_loading import import_string

from .routers import APP_LABEL


def exclude_tables() -> None:
    """Add the app to CACHALOT_UNCACHABLE_APPS."""
    settings.CACHALOT_UNCACHABLE_APPS = {*getattr(settings, "CACHALOT_UNCACHABLE_APPS", ()), APP_LABEL}
    # If the package comes first in INSTALLED_APPS, it has already read its settings.
    import_string("cachalot.settings.cachalot_settings").load()
