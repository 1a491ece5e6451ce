"""Decide whose staff users operate the app.

Staff have the platform's scope. With django-tenants, a tenant's schema can have its own users and
permissions, which the customer controls. Only those of the shared schema count.
"""

from typing import Any

from django.apps import apps
from django.contrib.auth import get_user_model
from django.db import router

from ...db.schemas import activate_shared_schema, get_schema


def has_tenant_staff() -> bool:
    """Return whether the active schema is a tenant's that has its own users or permissions."""
    # django-tenant-users shares the users, but each schema decides who is staff and what they may do.
    models = (get_user_model(), apps.get_model("auth", "Permission"))
    return any(get_schema(model, router.db_for_write(model)) for model in models)


def get_shared_user(user_id: str) -> Any:
    """Return a user of the shared schema, and never a tenant's user with the same ID.

    Raises the same errors as `QuerySet.get()`.
    """
    model = get_user_model()
    using = router.db_for_write(model)
    if get_schema(model, using) is None:
        return model._default_manager.get(pk=user_id)
    with activate_shared_schema(using):
        if not router.allow_migrate_model(using, model):
            raise model.DoesNotExist("The shared schema has no users.")
        return model._default_manager.using(using).get(pk=user_id)
