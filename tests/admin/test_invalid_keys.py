"""Invalid primary keys in URLs and selections do not cause server errors."""

from typing import Any

import pytest
from django.apps import apps
from django.contrib import admin
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.test import Client
from django.urls import reverse

from tests.support.pages import rows
from tests.support.pages.admin import list_url, page_url
from webhooks_app.models import Delivery, Tenant

pytestmark = pytest.mark.django_db
TABLES = apps.get_app_config("webhooks_app").get_models()
MODELS = [each._meta.model_name for each in TABLES if admin.site.is_registered(each)]
ACTIONS = [
    (model, action)
    for model, actions in {
        "delivery": ("send_again", "send_once", "cancel_selected"),
        "endpoint": ("pause_selected", "test_selected", "delete_selected"),
        "outboxentry": ("release_selected",),
        "job": ("cancel_selected",),
        "apikey": ("revoke_selected",),
        "tenant": ("delete_selected",),
        "partner": ("delete_selected",),
    }.items()
    for action in actions
]
STRANGE = ["x", "\x00", "", "9" * 30, "9" * 5000, "-", "1,2"]


def test_nul_in_object_id_returns_404(boss: Client) -> None:
    for model in MODELS:
        for page in ("change", "delete", "history"):
            url = reverse(f"admin:webhooks_app_{model}_{page}", args=["x"]).replace("/x/", "/%00/")
            rejected = {403, 404} if page == "delete" else {404}
            assert boss.get(url).status_code in rejected, (model, page)


@pytest.mark.slow
@pytest.mark.parametrize(("model", "action"), ACTIONS)
@pytest.mark.parametrize("more", [{"index": "0"}, {}], ids=["of the list", "confirmed"])
def test_invalid_selected_key_is_ignored(boss: Client, model: str, action: str, more: dict[str, Any]) -> None:
    form_data = {"action": action, ACTION_CHECKBOX_NAME: STRANGE, **more}
    response = boss.post(list_url(model), form_data, follow=True)
    assert response.status_code == 200
    assert "done." not in response.content.decode()


@pytest.mark.parametrize("given", STRANGE)
def test_selection_with_only_an_invalid_key_is_ignored(boss: Client, given: str) -> None:
    form_data = {"action": "cancel_selected", ACTION_CHECKBOX_NAME: given}
    assert "done." not in boss.post(list_url("delivery"), form_data, follow=True).content.decode()


def test_valid_keys_are_processed_alongside_invalid_ones(boss: Client) -> None:
    job = rows.delivery(rows.endpoint())
    form_data = {"action": "cancel_selected", ACTION_CHECKBOX_NAME: ["x", str(job.pk), "\x00"], "index": "0"}
    boss.post(list_url("delivery"), form_data)
    assert Delivery.objects.get(pk=job.pk).state == "cancelled"


@pytest.mark.parametrize("partner", ["\x00", "nobody", "x" * 500])
def test_invalid_partner_id_is_rejected(boss: Client, partner: str) -> None:
    response = boss.post(reverse("admin:webhooks_app_tenant_add"), {"id": "acme", "partner": partner})
    assert response.status_code == 200
    assert not Tenant.objects.exists()


def test_unknown_key_shows_the_standard_admin_message(boss: Client) -> None:
    assert boss.get(page_url("tenant", "nobody")).status_code == 302
