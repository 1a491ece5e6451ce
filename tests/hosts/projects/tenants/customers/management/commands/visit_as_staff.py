"""Reports what the superusers of the public schema and of a tenant's schema can reach."""

import json
import re

from customers.models import Customer
from django.conf import settings
from django.contrib import admin
from django.contrib.auth.models import User
from django.core.management import BaseCommand
from django.db import connection
from django.test import Client, override_settings
from django_tenants.utils import schema_context

from webhooks_app import create_portal_link
from webhooks_app.actions.access.actor import staff_actor
from webhooks_app.actions.access.portal_links import create_link

AUTOCOMPLETE = "/admin/autocomplete/?app_label=webhooks_app&model_name=delivery&field_name=endpoint"
PAGES = ["/admin/webhooks_app/", "/admin/webhooks_app/endpoint/", AUTOCOMPLETE, "/webhooks/v1/webhooks"]
OPERATOR_ID = 500


def list_admin_paths():
    for model, model_admin in admin.site._registry.items():
        if model._meta.app_label == "webhooks_app":
            for pattern in model_admin.urls:
                route = re.sub("<.*?>", "1", str(pattern.pattern))
                yield f"/admin/webhooks_app/{model._meta.model_name}/{route}"


def get_domain(schema):
    return f"{schema.replace('_', '-')}.test"


def build_client(schema):
    return Client(headers={"Host": get_domain(schema)}, raise_request_exception=False)


def log_in(schema):
    with schema_context(schema):
        user = User.objects.filter(pk=OPERATOR_ID).first()
        client = build_client(schema)
        client.force_login(user or User.objects.create_superuser(schema, password=schema, pk=OPERATOR_ID))
    return client


def describe_access(client):
    """Return "all" or "none", or else the pages that open."""
    opened = [path for path in PAGES if client.get(path).status_code == 200]
    if "webhooks_app" in client.get("/admin/").content.decode():
        opened.append("the index")
    if len(opened) > len(PAGES):
        return "all"
    opened += [path for path in list_admin_paths() if client.get(path).status_code not in (302, 403)]
    return opened or "none"


def move_session(client, schema):
    moved = build_client(schema)
    moved.cookies = client.cookies
    return moved


def opens_portal(schema, path):
    return build_client(schema).get(path, follow=True).status_code == 200


def opens_staff_link(schema, *, is_active):
    connection.set_schema_to_public()
    operator = User.objects.get(pk=OPERATOR_ID)
    link = create_link(staff_actor(operator), tenant_id=schema)
    User.objects.filter(pk=OPERATOR_ID).update(is_active=is_active)
    is_opened = opens_portal(schema, f"/webhooks/portal/enter/{link.token}/")
    connection.set_schema_to_public()
    User.objects.filter(pk=OPERATOR_ID).update(is_active=True)
    return is_opened


class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("schema")

    @override_settings(ALLOWED_HOSTS=[".test"])
    def handle(self, schema, **options):
        for name in ("public", schema):
            if not Customer.objects.filter(schema_name=name).exists():
                customer = Customer(schema_name=name)
                customer.save(verbosity=0)
                customer.domains.create(domain=get_domain(name))
        results = {}
        operator = log_in("public")
        if "django.contrib.auth" in settings.SHARED_APPS:
            results["operator"] = describe_access(operator)
            results["operator at the tenant"] = describe_access(move_session(operator, schema))
            results["link of an operator"] = opens_staff_link(schema, is_active=True)
            results["link of a former operator"] = opens_staff_link(schema, is_active=False)
        if "django.contrib.auth" in settings.TENANT_APPS:
            results["customer"] = describe_access(log_in(schema))
            results["customer's own admin"] = log_in(schema).get("/admin/auth/user/").status_code == 200
            results["customer at the public schema"] = describe_access(move_session(log_in(schema), "public"))
            results["link of a namesake"] = opens_staff_link(schema, is_active=False)
        with schema_context(schema):
            url = create_portal_link(schema, user=OPERATOR_ID).url
        results["customer's portal"] = opens_portal(schema, url)
        return json.dumps(results)
