"""Forms and fields whose values are validated and saved by a function in `webhooks_app.actions`."""

from copy import deepcopy
from typing import Any, cast

from django import forms
from django.db.models import Model
from django.http import QueryDict

from .. import conf
from ..db.tenancy import find_tenants, load_tenant_names
from ..pages.endpoint_form.base import Fields, Section, SectionedForm, Values
from ..pages.endpoint_form.merging import MergingForm
from ..pages.forms import TrimMixin

# Maximum number of tenants offered for autocompletion. Users can enter any other tenant by ID.
MAX_SUGGESTED_TENANTS = 500
OUTDATED_FORM_MESSAGE = "This form is out of date. Open the page again."


class ActionForm(TrimMixin, forms.ModelForm):  # type: ignore[type-arg]
    """A ModelForm whose data is saved by a function in `webhooks_app.actions` instead of by `save()`."""

    def _post_clean(self) -> None:
        """Do not update the instance. The action writes only the changed fields."""


class TenantInput(forms.TextInput):
    """A tenant ID input that suggests tenants by name."""

    template_name = "admin/webhooks_app/tenant_input.html"

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        """Add the suggested tenants to the context."""
        context: dict[str, Any] = super().get_context(name, value, {**(attrs or {}), "list": f"{name}-list"})
        tenant_ids = find_tenants(conf.current().DATABASE, "", MAX_SUGGESTED_TENANTS)
        names = load_tenant_names(tenant_ids)
        return {**context, "tenants": [(each, names.get(each, "")) for each in tenant_ids]}


class AdminMergingForm[M](MergingForm[M]):
    """Rejects a submission without fingerprints, which would overwrite other users' changes."""

    def find_changes(self) -> Values:
        """Return the arguments that this user changed."""
        if not self.is_merged:
            self.add_error(None, OUTDATED_FORM_MESSAGE)
            return {}
        return super().find_changes()


class _ModelSection(Section[Model]):
    """The editable fields of a ModelAdmin."""

    def get_fields(self) -> Fields:
        """Return the fields."""
        fields = deepcopy(cast("_ModelSectionForm", self.form).model_fields)
        for field in fields.values():
            field.widget.attrs.pop("class", None)  # The form gives all of its inputs the same style.
        return fields


class _ModelSectionForm(SectionedForm[Model]):
    basic_section_classes = (_ModelSection,)

    def __init__(self, data: QueryDict | None, *, model_fields: Fields, **kwargs: Any) -> None:
        self.model_fields = model_fields
        super().__init__(data, **kwargs)
        self.auto_id = "id_%s"  # The admin's lookup of a related row needs these IDs.


class MergingModelForm(AdminMergingForm[Model], _ModelSectionForm):
    """Finds which of the `model_fields` the user has changed. The caller validates and saves the row."""
