"""Decide whether the project's admin sites accept a staff session."""

from functools import lru_cache

from django.apps import apps
from django.contrib import admin
from django.http import HttpRequest
from django.urls import URLResolver, get_resolver, get_urlconf

from ..actions.access.staff import has_tenant_staff


def has_admin_access(request: HttpRequest) -> bool:
    """Return whether the request passes ``has_permission()`` on every admin site that protects the app.

    The default admin site is always checked. So is every site in the URLconf that registers one of the app's
    models. If no site registers such a model, all sites in the URLconf are checked.

    A custom site can therefore add a requirement, such as a second factor. It cannot open the API to users
    whom the default site rejects. A tenant's own staff never have access.
    """
    if has_tenant_staff():
        return False
    if not apps.is_installed("django.contrib.admin") or not admin.site.has_permission(request):
        return False
    # Middleware can serve the API from a different URLconf than the one that contains the admin.
    mounted_sites = _find_sites(get_resolver()) | _find_sites(get_resolver(get_urlconf()))
    models = list(apps.get_app_config("webhooks_app").get_models())
    sites_with_models = [site for site in mounted_sites if any(map(site.is_registered, models))]
    return all(site.has_permission(request) for site in sites_with_models or mounted_sites)


@lru_cache(maxsize=256)
def _find_sites(resolver: URLResolver) -> frozenset[admin.AdminSite]:
    """Return the admin sites that are mounted anywhere below a resolver."""
    sites: set[admin.AdminSite] = set()
    for pattern in resolver.url_patterns:
        if isinstance(pattern, URLResolver):
            sites |= _find_sites(pattern)
        elif resolver.app_name == "admin" and hasattr(pattern.callback, "admin_site"):
            sites.add(pattern.callback.admin_site)
    return frozenset(sites)
