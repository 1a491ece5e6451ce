"""The links that a real worker sends lead to the site, wherever that is mounted."""

import json
import re

import pytest

from tests.support.net.receiver import Reply

from .project_releases import Release

SITE = "https://www.example.com"
SETTINGS = """
from tests.settings import INSTALLED_APPS
INSTALLED_APPS = [*INSTALLED_APPS, "shop"]
ROOT_URLCONF = "shop.urls"
FORCE_SCRIPT_NAME = {script_name!r}
MAILERS = {{"default": {{"BACKEND": "shop.urls.PrintingBackend"}}}}
WEBHOOKS["SITE_URL"] = {site_url!r}
WEBHOOKS["OWNER_EMAILS"] = "shop.urls.get_owner_emails"
WEBHOOKS["ALERT_EMAILS"] = ["ops@example.com"]
"""
URLS = """
from django.contrib import admin
from django.core.mail.backends.base import BaseEmailBackend
from django.urls import include, path

urlpatterns = [
    path("admin/", admin.site.urls),
    path("portal/", include("webhooks_app.portal.urls")),
    path("api/", include("webhooks_app.urls")),
]

def get_owner_emails(endpoint):
    return ["owner@example.com"]

class PrintingBackend(BaseEmailBackend):
    def send_messages(self, messages):
        for message in messages:
            print(message.body, "Sent to", *message.to, flush=True)
        return len(messages)
"""


@pytest.mark.parametrize(("script_name", "site_url"), [("/app", SITE), (None, f"{SITE}/app/")])
def test_emails_alerts_and_schemas_link_below_the_path_of_the_site(stage, script_name, site_url):
    stage.choice.webhooks["QUEUE"] = "poll"
    stage.choice.constants |= {
        "webhooks_app.notifications.thread:FIRST_RUN_DELAY_SECONDS": 1.0,
        "webhooks_app.notifications.thread:INTERVAL_SECONDS": 1.0,
        "webhooks_app.core.monitoring.alerts:ALERT_DELAY": 0,
        "webhooks_app.ops.alerts.detection:COMMIT_GRACE_PERIOD": 0,
    }
    release = Release(stage, "site", "The customer has paid.")
    with (release.folder / "settings.py").open("a") as settings:
        settings.write(SETTINGS.format(script_name=script_name, site_url=site_url))
    (release.folder / "shop/urls.py").write_text(URLS)
    stage.receiver.on("a", Reply(410))
    endpoint = stage.endpoint(format="cloudevents")
    stage.emit()

    worker = release.start_worker()
    stage.until(lambda: worker.said("Sent to owner@"), "the owner's email")
    stage.until(lambda: worker.said("Sent to ops@"), "the alert")

    [post] = stage.receiver.at("a")
    assert json.loads(post.body)["dataschema"] == f"{SITE}/app/api/v1/schemas/order.paid.json"
    starts = set(re.findall(rf"{SITE}(\S*?/(?:webhooks_app|whk_\w+)/)", worker.text()))
    assert starts == {"/app/admin/webhooks_app/", f"/app/portal/{endpoint.public_id}/"}
