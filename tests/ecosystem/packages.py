"""The modules in `cases`, and the settings that each one needs."""

LANGUAGES = [("en", "English"), ("de", "German")]
WAGTAIL_APPS = [
    *(f"wagtail.{name}" for name in ("users", "snippets", "documents", "images", "search", "admin")),
    "wagtail",
    "modelcluster",
    "taggit",
]

PACKAGES = {
    "cleanup": {"INSTALLED_APPS": ["django_cleanup"]},
    "django": {},
    "lifecycle": {},
    "model_utils": {},
    "modeltranslation": {"INSTALLED_APPS": ["modeltranslation"], "LANGUAGES": LANGUAGES},
    "money": {"INSTALLED_APPS": ["djmoney"], "CURRENCIES": ["EUR", "USD"]},
    "others": {"INSTALLED_APPS": ["auditlog", "mptt", "ordered_model"]},
    "parler": {
        "INSTALLED_APPS": ["parler"],
        "LANGUAGES": LANGUAGES,
        "PARLER_LANGUAGES": {None: [{"code": "en"}, {"code": "de"}]},
    },
    "polymorphic": {"INSTALLED_APPS": ["polymorphic"]},
    "reversion": {"INSTALLED_APPS": ["reversion"]},
    "safedelete": {"INSTALLED_APPS": ["safedelete"]},
    "simple_history": {"INSTALLED_APPS": ["simple_history"]},
    "soft_delete": {"INSTALLED_APPS": ["django_softdelete"]},
    "taggit": {"INSTALLED_APPS": ["taggit"]},
    "treebeard": {"INSTALLED_APPS": ["treebeard"]},
    "wagtail": {"INSTALLED_APPS": WAGTAIL_APPS, "WAGTAILADMIN_BASE_URL": "http://testserver"},
}
