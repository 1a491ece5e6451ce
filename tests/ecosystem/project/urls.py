"""The admin, and the URLs that the package's module adds."""

from django.contrib import admin
from django.urls import path

from tests.ecosystem.cases.models import module

urlpatterns = [path("admin/", admin.site.urls), *getattr(module, "urlpatterns", [])]
