"""The project's settings. `installation` adds WEBHOOKS, which depends on its receiver."""

import os
import sys

from tests.compat.settings import *  # noqa: F403
from tests.compat.settings import DATABASES, INSTALLED_APPS, MIDDLEWARE

INSTALLED_APPS = [*(app for app in INSTALLED_APPS if app != "tests.compat"), "tests.disclosures.shop"]
ROOT_URLCONF = "tests.disclosures.urls"
ALLOWED_HOSTS = ["testserver", "beta.testserver"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
LOGGING_CONFIG = None
WEBHOOKS = {"QUEUE": "poll"}

HAS_SCHEMAS = os.environ["COMPAT_SCHEMAS"] == "True"
if HAS_SCHEMAS:
    sys.path.append(os.environ["COMPAT_PACKAGES"])
    INSTALLED_APPS = SHARED_APPS = ["django_tenants", "tests.disclosures.customers", *INSTALLED_APPS]
    TENANT_APPS = [app for app in INSTALLED_APPS if app.startswith("django.contrib.")]
    TENANT_MODEL = "customers.Customer"
    TENANT_DOMAIN_MODEL = "customers.Domain"
    SHOW_PUBLIC_IF_NO_TENANT_FOUND = True
    MIDDLEWARE = ["django_tenants.middleware.main.TenantMainMiddleware", *MIDDLEWARE]
    DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
    DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
