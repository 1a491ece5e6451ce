"""Tenants and partners, for hosts that keep them here."""

from collections.abc import Collection
from datetime import datetime
from typing import Any

from django import forms
from django.contrib import admin, messages
from django.contrib.admin.widgets import ForeignKeyRawIdWidget
from django.db import transaction
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.template.defaultfilters import filesizeformat

from .. import conf
from ..actions.access import audit
from ..actions.access.quotas import quotas
from ..actions.endpoints.lifecycle import disable_left
from ..models import ApiKey, Endpoint, Partner, Tenant
from ..pages import texts
from ..pages.forms import SplitMomentField, TrimMixin
from . import display
from .base import WebhooksAdmin, may_read_events, staff_actor, starting_with

# Keys, and webhooks, that are named as reasons why a row cannot be deleted.
MOST_TOLD = 20


class OwnerForm(TrimMixin, forms.ModelForm):  # type: ignore[type-arg]
    """A row with a typed id; Django looks for duplicates in the default database only."""

    class Meta:
        field_classes = {"suspended_at": SplitMomentField}

    def clean_id(self) -> str:
        """Refuse an id that the delivery database already has."""
        typed: str = self.cleaned_data["id"]
        rows = self._meta.model._default_manager.using(conf.current().DATABASE)
        if self.instance._state.adding and rows.filter(pk=typed).exists():
            raise forms.ValidationError("This id already exists.")
        return typed


class OwnerAdmin(WebhooksAdmin):
    """Rows that staff add, change and delete in the delivery database, with an audit entry for each."""

    form = OwnerForm

    def search(self, queryset: QuerySet[Any], term: str) -> QuerySet[Any]:
        """Return the rows whose id starts with the term."""
        return queryset.filter(starting_with("id", term))

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> tuple[str, ...]:
        """Keep the id of an existing row: another id would be another row."""
        return ("id",) if obj else ()

    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: bool) -> None:
        """Save into the delivery database; a new row never replaces another."""
        with transaction.atomic(using=self.alias(request)):
            obj.save(using=self.alias(request), force_insert=not change)
            self._finish(request, [obj], "changed" if change else "added")

    def get_deleted_objects(
        self, objs: Any, request: HttpRequest
    ) -> tuple[list[str], dict[str, int], set[str], list[str]]:
        """Refuse to delete a row whose keys and webhooks would go on: without it nothing is suspended.

        The first few say why; Django would read all of a partner's tenants for that.
        """
        if in_use := self._in_use([row.pk for row in objs]):
            return [], {}, set(), in_use
        return super().get_deleted_objects(objs, request)

    def _in_use(self, ids: Collection[str]) -> list[str]:
        scope, alias = str(self.opts.model_name), conf.current().DATABASE
        keys = ApiKey.objects.using(alias).filter(scope=scope, scope_id__in=ids, revoked_at=None)
        webhooks = Endpoint.objects.using(alias).filter(**{f"{scope}_id__in": ids}, deleted_at=None)
        tenants = Tenant.objects.using(alias).filter(partner_id__in=ids if scope == "partner" else [])
        found = [
            (row, f"{row._meta.verbose_name} {row}")
            for rows in (keys, webhooks, tenants)
            for row in rows[:MOST_TOLD]
        ]
        return [display.link(self.admin_site, str(row._meta.model_name), row.pk, text) for row, text in found]

    def delete_model(self, request: HttpRequest, obj: Any) -> None:
        """Delete the row."""
        self.delete_queryset(request, self.get_queryset(request).filter(pk=obj.pk))

    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Delete the rows."""
        with transaction.atomic(using=self.alias(request)):
            rows = list(queryset)
            super().delete_queryset(request, queryset)
            self._finish(request, rows, "deleted")

    def _finish(self, request: HttpRequest, rows: Collection[Any], what: str) -> None:
        """Write the audit entries, with the last values of the rows, in the same transaction."""
        for row in rows:
            values = {field.attname: getattr(row, field.attname) for field in self.opts.concrete_fields[1:]}
            details = {
                name: value.isoformat() if isinstance(value, datetime) else value
                for name, value in values.items()
            }
            audit.record(staff_actor(request), f"{self.opts.model_name}.{what}", row, details=details)

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        """Return the list, with the storage quotas of the rows on the page."""
        changelist = super().get_changelist_instance(request)
        found = quotas(str(self.opts.model_name), [row.pk for row in changelist.result_list])
        for row in changelist.result_list:
            row.quota = found.get(row.pk)
        return changelist

    @admin.display(description="storage used")
    def storage_used(self, row: Any) -> str:
        """Return the used share of the storage quota."""
        return f"{row.quota.used:.0%} of {filesizeformat(row.quota.limit)}" if row.quota else texts.NOTHING


class PartnerAdmin(OwnerAdmin):
    """Organisations that own tenants."""

    is_rare = True
    list_display = ("id", "suspended_at", "storage_used")
    fields = ("id", "suspended_at")
    search_help_text = "Id or its beginning (at least six characters)."


class PartnerWidget(ForeignKeyRawIdWidget):
    """The typed id of a partner."""

    def value_from_datadict(self, data: Any, files: Any, name: str) -> Any:
        """Return what was typed, without NULs, which PostgreSQL cannot compare."""
        typed = super().value_from_datadict(data, files, name)
        return typed.replace("\x00", "\ufffd") if isinstance(typed, str) else typed


class TenantAdmin(OwnerAdmin):
    """Customers of the host."""

    is_rare = True
    list_display = ("id", "partner_id", "retention_days", "suspended_at", "storage_used")
    fields = ("id", "partner", "retention_days", "suspended_at")
    raw_id_fields = ("partner",)
    search_help_text = "Id or its beginning (at least six characters), or the id of a partner."

    def search(self, queryset: QuerySet[Tenant], term: str) -> QuerySet[Tenant]:
        """Return the tenants whose id starts with the term, or those of a partner."""
        return queryset.filter(starting_with("id", term) | Q(partner_id=term))

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> tuple[str, ...]:
        """Let only those who may read events choose the partner, which may then read the tenant's."""
        fixed = super().get_readonly_fields(request, obj)
        return fixed if may_read_events(request) else (*fixed, "partner")

    def _finish(self, request: HttpRequest, rows: Collection[Any], what: str) -> None:
        """Also disable endpoints that a former partner of the tenants chose."""
        super()._finish(request, rows, what)
        if count := disable_left(staff_actor(request), [row.pk for row in rows]):
            messages.warning(
                request,
                f"Disabled webhooks whose URL a former partner chose: {count}. Check URL, headers and "
                "secret before you enable one again.",
            )

    def formfield_for_foreignkey(self, db_field: Any, request: HttpRequest, **kwargs: Any) -> Any:
        """Look for the partner in the delivery database."""
        alias = self.alias(request)
        kwargs |= {"using": alias, "queryset": Partner.objects.using(alias)}
        kwargs["widget"] = PartnerWidget(db_field.remote_field, self.admin_site, using=alias)
        return super().formfield_for_foreignkey(db_field, request, **kwargs)
