"""The portal's URLconf. Use `path("webhooks/portal/", include("webhooks_app.portal.urls"))`."""

from django.urls import path

from . import adding, deliveries, entering, guide, recovering, webhooks

app_name = "webhooks_portal"
urlpatterns = [
    path("", webhooks.index, name="webhooks"),
    path("add/", adding.add, name="add"),
    path("deliveries/", deliveries.index, name="deliveries"),
    path("deliveries/<str:id>/", deliveries.detail, name="delivery"),
    path("deliveries/<str:id>/resend/", deliveries.send_again, name="resend"),
    path("events/", guide.events, name="events"),
    path("events/example/", guide.send_example, name="example"),
    path("security/", guide.security, name="security"),
    path("addresses.json", guide.addresses, name="addresses"),
    path("enter/<str:token>/", entering.use_link, name="enter"),
    path("tests/<str:id>/", adding.tested, name="tested"),
    path("recoveries/<str:id>/", recovering.progress, name="recovery"),
    path("<str:id>/", webhooks.detail, name="webhook"),
    path("<str:id>/settings/", webhooks.settings, name="settings"),
    path("<str:id>/secret/", adding.renew, name="secret"),
    path("<str:id>/recover/", recovering.recover_events, name="recover"),
    path("<str:id>/missed/", recovering.missed_events, name="missed"),
    path("<str:id>/<slug:verb>/", webhooks.act, name="act"),
]
