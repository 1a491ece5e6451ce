"""The portal's URLconf. Use `path("webhooks/portal/", include("webhooks_app.portal.urls"))`."""

from ..conf.routing import route
from . import (
    backfill,
    consumer,
    deliveries,
    event_types,
    guide,
    links,
    onboarding,
    recovery,
    replay,
    versions,
    webhooks,
)

__all__ = ["app_name", "urlpatterns"]

app_name = "webhooks_portal"
urlpatterns = [
    route("", webhooks.index, name="webhooks"),
    route("add/", onboarding.add_endpoint, name="add"),
    route("deliveries/", deliveries.index, name="deliveries"),
    route("export/<slug:table>.<slug:file_format>", deliveries.export, name="export"),
    route("deliveries/<str:id>/", deliveries.detail, name="delivery"),
    route("deliveries/<str:id>/resend/", deliveries.resend_delivery, name="resend"),
    route("events/", event_types.events, name="events"),
    route("events/openapi.json", event_types.download_document, name="event_document"),
    route("events/example/", event_types.send_example, name="example"),
    route("security/", guide.security, name="security"),
    route("addresses.json", guide.addresses, name="addresses"),
    route("enter/<str:token>/", links.use_link, name="enter"),
    route("tests/<str:id>/", onboarding.show_test_result, name="tested"),
    route("recoveries/<str:id>/", recovery.progress, name="recovery"),
    route("backfills/<str:id>/", backfill.progress, name="backfill_progress"),
    route("<str:id>/", webhooks.detail, name="webhook"),
    route("<str:id>/settings/", webhooks.settings, name="settings"),
    route("<str:id>/versions/", versions.show_versions, name="versions"),
    route("<str:id>/secret/", onboarding.rotate_endpoint_secret, name="secret"),
    route("<str:id>/secret/expire/", onboarding.expire_old_secret, name="expire_secret"),
    route("<str:id>/consumer/", consumer.show_consumer, name="consumer"),
    route("<str:id>/recover/", recovery.recover_events, name="recover"),
    route("<str:id>/backfill/", backfill.backfill_endpoint, name="backfill"),
    route("<str:id>/replay/", replay.replay_period, name="replay"),
    route("<str:id>/missed/", recovery.missed_events, name="missed"),
    route("<str:id>/<slug:verb>/", webhooks.run_action, name="act"),
]
