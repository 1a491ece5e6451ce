"""The modules in `cases`, and the settings that each one needs."""

LANGUAGES = [("en", "English"), ("de", "German")]
WAGTAIL_APPS = [
    *(f"wagtail.{name}" for name in ("users", "snippets", "documents", "images", "search", "admin")),
    "wagtail",
    "modelcluster",
    "taggit",
]
TENANT_SETTINGS = {
    "INSTALLED_APPS": ["django_tenants"],
    "DATABASE_ENGINE": "django_tenants.postgresql_backend",
    "DATABASE_ROUTERS": [
        "tests.ecosystem.project.details.SharedPlanRouter",
        "tests.ecosystem.project.details.ReplicaRouter",
        "django_tenants.routers.TenantSyncRouter",
    ],
    "SHARED_APPS": [
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "webhooks_app",
        "tests.ecosystem.cases",
    ],
    "TENANT_APPS": ["tests.ecosystem.cases"],
    "TENANT_MODEL": "cases.Tenant",
    "TENANT_DOMAIN_MODEL": "cases.Domain",
}

PACKAGES = {
    "cachalot": {"INSTALLED_APPS": ["cachalot"], "DATABASE_ROUTERS": []},
    "cleanup": {"INSTALLED_APPS": ["django_cleanup"]},
    "django": {},
    "django_saves": {},
    "lifecycle": {},
    "model_utils": {},
    "modeltranslation": {"INSTALLED_APPS": ["modeltranslation"], "LANGUAGES": LANGUAGES},
    "money": {"INSTALLED_APPS": ["djmoney"], "CURRENCIES": ["EUR", "USD"]},
    "ninja": {},
    "others": {"INSTALLED_APPS": ["auditlog", "mptt", "ordered_model"]},
    "parler": {
        "INSTALLED_APPS": ["parler"],
        "LANGUAGES": LANGUAGES,
        "PARLER_LANGUAGES": {None: [{"code": "en"}, {"code": "de"}]},
    },
    "pgtrigger": {"INSTALLED_APPS": ["pgtrigger"], "PGTRIGGER_MIGRATIONS": False},
    "polymorphic": {"INSTALLED_APPS": ["polymorphic"]},
    "reversion": {"INSTALLED_APPS": ["reversion"]},
    "safedelete": {"INSTALLED_APPS": ["safedelete"]},
    "scopes": {},
    "simple_history": {"INSTALLED_APPS": ["simple_history"]},
    "soft_delete": {"INSTALLED_APPS": ["django_softdelete"]},
    "softdelete": {"INSTALLED_APPS": ["softdelete"]},
    "taggit": {"INSTALLED_APPS": ["taggit"]},
    "tenants": TENANT_SETTINGS,
    "treebeard": {"INSTALLED_APPS": ["treebeard"]},
    "wagtail": {"INSTALLED_APPS": WAGTAIL_APPS, "WAGTAILADMIN_BASE_URL": "http://testserver"},
    "zeal": {"INSTALLED_APPS": ["zeal"]},
}
