"""Store a cell's rows, and perform its operation."""

from django.apps import apps
from django.contrib import admin
from django.contrib.auth.models import User
from django.contrib.contenttypes.admin import GenericTabularInline
from django.db.models import prefetch_related_objects
from django.http import HttpResponse
from django.test import RequestFactory

from webhooks_app import suppress_model_events

from .cells import FORWARD, RELATIONS, TO_MANY
from .models import Customer, Discount, Note, Plan, Source, Tag

CSRF_TOKEN = "a" * 32


class PageAdmin(admin.ModelAdmin):
    """It does not redirect, because it is not in the URLconf."""

    fields = ("name",)
    attributes = ()

    def save_model(self, request, obj, form, change):
        vars(obj).update(self.attributes)
        super().save_model(request, obj, form, change)

    def response_add(self, *_):
        return HttpResponse(status=204)

    response_change = response_delete = response_add


class Situation:
    """A customer and its related object. `parent` is the row that has the relation."""

    def __init__(self, cell):
        self.cell = cell
        self.accessor = RELATIONS[cell.relation].rpartition("__")[2]
        self.model = apps.get_model("grid", self.accessor.removesuffix("s"))
        self.attributes = {"account": "acme"} if "attribute" in cell.reader else {}
        self.customer = Customer(name="old")
        self.parent = self.customer
        if self.model is Discount:
            self.parent = self.customer.plan = Plan.objects.create()
        self.other_parent = type(self.parent).objects.create(name="other")
        if cell.operation != "create":
            self.customer.save()
        self.is_new = cell.state in ("unsaved", "saved afterwards")
        self.is_linked = not self.is_new and cell.state != "moved here" and self.parent.pk is not None
        self.related = self.model(name="new" if self.is_new else "stored")
        if not self.is_new:
            if cell.relation in FORWARD:
                self.related.save()
            if self.is_linked:
                self.link(self.parent)
            elif cell.relation not in FORWARD:
                self.link(self.other_parent)
            self.related.items.create(name="item")
            if cell.reader == "linked children":
                self.related.features.create(name="feature")

    def assign(self, parent):
        """Relate the object to `parent` in memory."""
        if self.cell.relation in FORWARD:
            setattr(parent, self.accessor, self.related)
        elif self.model is not Tag:
            self.related.parent = parent

    def link(self, parent):
        """Relate the object to `parent` in the database."""
        self.assign(parent)
        (parent if self.cell.relation in FORWARD else self.related).save()
        if self.model is Tag:
            self.related.customer_set.set([parent])

    def run_directly(self):
        self._load()
        self._change_related()
        vars(self.customer).update(self.attributes)
        if self.cell.operation == "delete":
            self.customer.delete()
            return
        self.customer.name = "new"
        self.customer.save()
        if self.cell.state in ("saved afterwards", "moved here"):
            if self.cell.relation in FORWARD:
                self.related.save()
            else:
                self.link(self.parent)

    def _load(self):
        if self.cell.state == "saved afterwards" and self.cell.relation in FORWARD:
            self.related.pk = 50  # Django rejects an object without a key.
        if not self.is_linked:
            self.assign(self.parent)
        if self.cell.state == "not loaded":
            columns = [field.attname for field in Customer._meta.concrete_fields]
            unsaved = Customer(**{name: getattr(self.customer, name) for name in columns})
            self.customer = Customer.objects.get(pk=unsaved.pk) if unsaved.pk else unsaved
        elif self.cell.relation in TO_MANY and self.parent.pk:
            prefetch_related_objects([self.parent], self.accessor)
            if self.is_linked:
                (self.related,) = getattr(self.parent, self.accessor).all()

    def _change_related(self):
        match self.cell.state:
            case "changed":
                self.related.name = "changed"
            case "deleted":
                self.related.delete()
            case "deleted by a query":
                self.model.objects.all().delete()
            case "moved away":
                if self.cell.relation in FORWARD:
                    with suppress_model_events():
                        Customer.objects.update(plan=None, card=None, object_id=None)
                self.link(self.other_parent)

    def run_in_admin(self):
        state = self.cell.state
        if self.cell.relation in FORWARD:
            form = {"id": self.customer.pk or "", "name": "new", "DELETE": self.cell.operation == "delete"}
            name = "changed" if state == "changed" else self.related.name
            self._submit(self.related, name, Customer, "name", form)
            return
        form = {"id": self.related.pk or "", "DELETE": state in ("unsaved", "deleted")}
        name = "changed" if state == "changed" else self.related.name
        inline_model = self.model
        field = "name"
        form["name"] = name
        if self.model is Tag:
            inline_model = Customer.tags.through
            field = "tag"
            form["tag"] = Tag.objects.get_or_create(name=name)[0].pk
            form["id"] = inline_model.objects.get().pk if self.is_linked else ""
        self._submit(self.customer, "new", inline_model, field, {} if state == "not loaded" else form)

    def _submit(self, row, name, inline_model, field, form):
        """Submit the page of `row`, with at most one inline form."""
        base = GenericTabularInline if self.model in (Note, Source) else admin.TabularInline
        page = PageAdmin(type(row), admin.site)
        page.attributes = self.attributes
        page.inlines = [type("Inline", (base,), {"model": inline_model, "fields": [field]})]
        ((formset, _),) = page.get_formsets_with_inlines(build_request({}))
        prefix = formset.get_default_prefix()
        request = build_request(
            {
                "name": name,
                f"{prefix}-TOTAL_FORMS": 1 if form else 0,
                f"{prefix}-INITIAL_FORMS": 1 if form.get("id") else 0,
                **{f"{prefix}-0-{key}": value for key, value in form.items()},
            }
        )
        if row is self.customer and self.cell.operation == "delete":
            response = page.delete_view(request, str(row.pk))
        else:
            response = page.changeform_view(request, row.pk and str(row.pk))
        assert response.status_code == 204, (self.cell, response.context_data["errors"])


def build_request(data):
    request = RequestFactory().post("/", {**data, "csrfmiddlewaretoken": CSRF_TOKEN})
    request.COOKIES["csrftoken"] = CSRF_TOKEN
    request.user = User(pk=1, is_superuser=True)
    return request
