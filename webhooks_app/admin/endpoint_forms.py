"""The admin's variants of the endpoint form."""

from ..models import Endpoint
from ..pages.endpoint_form.form import ADVANCED_SECTIONS, BASIC_SECTIONS, EndpointForm
from . import endpoint_sections as sections
from .forms import AdminMergingForm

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


class UpdateForm(AdminMergingForm[Endpoint], EndpointForm):
    """The form for an existing endpoint."""

    basic_section_classes = (sections.EnabledSection, *BASIC_SECTIONS)
    advanced_section_classes = _ADVANCED_SECTIONS
