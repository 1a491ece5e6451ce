"""A project with django-tenants and psycopg2. Every request is served from a tenant's schema."""

from .base import *  # noqa: F403
from .base import DATABASES, INSTALLED_APPS, MIDDLEWARE, WEBHOOKS, env

INSTALLED_APPS = ["django_tenants", "customers", *INSTALLED_APPS]
SHARED_APPS = [app for app in INSTALLED_APPS if app not in env.list("UNSHARED_APPS", default=["shop"])]
TENANT_APPS = env.list("TENANT_APPS", default=["shop"])
TENANT_MODEL = "customers.Customer"
TENANT_DOMAIN_MODEL = "customers.Domain"
MIDDLEWARE = ["django_tenants.middleware.main.TenantMainMiddleware", *MIDDLEWARE]
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
WEBHOOKS["QUEUE"] = "notify"
