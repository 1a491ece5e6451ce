"""A project's subclass of `TenantAdmin` or `PartnerAdmin` applies to existing rows too."""

import pytest
from django import forms
from django.contrib import admin

from tests.support.pages.admin import fields_of, page_url
from webhooks_app.models import Partner, Tenant

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _tenant(db):
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"), retention_days=7)


def test_form_validates_and_can_have_other_fields(boss, monkeypatch):
    class TenantForm(forms.ModelForm):
        is_trial = forms.BooleanField(required=False)

        def clean_retention_days(self):
            if self.cleaned_data["retention_days"] > 30:
                raise forms.ValidationError("The contract allows 30 days.")
            return self.cleaned_data["retention_days"]

    model_admin = admin.site.get_model_admin(Tenant)
    save_model = model_admin.save_model

    def limit_trials(request, obj, form, change):
        if form.cleaned_data["is_trial"]:
            obj.rate_per_second = 1
        save_model(request, obj, form, change)

    monkeypatch.setattr(model_admin, "form", TenantForm)
    monkeypatch.setattr(model_admin, "fields", ("id", "partner", "retention_days", "is_trial"))
    monkeypatch.setattr(model_admin, "save_model", limit_trials)
    url = page_url("tenant", "acme")
    page = boss.post(url, fields_of(boss.get(url).text, retention_days="31"))
    assert "The contract allows 30 days." in page.text
    Tenant.objects.update(partner=None)
    assert boss.post(url, fields_of(page.text, retention_days="30", is_trial="on")).status_code == 302
    assert Tenant.objects.values_list("retention_days", "rate_per_second", "partner").get() == (30, 1, None)


def test_inlines_are_shown_and_saved(boss, monkeypatch):
    class TenantInline(admin.TabularInline):
        model = Tenant
        fields = ("id", "retention_days")
        extra = 0

    monkeypatch.setattr(admin.site.get_model_admin(Partner), "inlines", [TenantInline])
    url = page_url("partner", "umbrella")
    form = fields_of(boss.get(url).text)
    (name,) = (name for name in form if name.endswith("-0-retention_days"))
    assert boss.post(url, {**form, name: "9"}).status_code == 302
    assert Tenant.objects.get().retention_days == 9
