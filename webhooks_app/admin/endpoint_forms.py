"""The admin's variants of the endpoint form."""

from typing import Any

from ..models import Endpoint
from ..pages.endpoint_form.form import ADVANCED_SECTIONS, BASIC_SECTIONS, EndpointForm
from . import endpoint_sections as sections
from .forms import OUTDATED_FORM_MESSAGE, AdminMergingForm

_ADVANCED_SECTIONS = (
    *ADVANCED_SECTIONS,
    sections.FailureSection,
    sections.PolicySection,
    sections.DeliverySection,
    sections.PayloadSection,
    sections.IdentitiesSection,
    sections.MetadataSection,
)


class RegisterForm(EndpointForm):
    """The form for a new endpoint."""

    basic_section_classes = (sections.EndpointOwnerSection, *BASIC_SECTIONS, sections.EnabledSection)
    advanced_section_classes = _ADVANCED_SECTIONS

    def clean(self) -> dict[str, Any]:
        """Reject a form that was rendered by version 0.2.0 of this package.

        That form had JSON fields such as `headers`, whose values would otherwise be dropped silently.
        """
        if "headers" in self.data:
            self.add_error(None, OUTDATED_FORM_MESSAGE)
        return super().clean()


class UpdateForm(AdminMergingForm[Endpoint], EndpointForm):
    """The form for an existing endpoint."""

    basic_section_classes = (sections.EnabledSection, *BASIC_SECTIONS)
    advanced_section_classes = _ADVANCED_SECTIONS
