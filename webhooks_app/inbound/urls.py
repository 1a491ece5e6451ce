"""The inbound URLs. Include them with `path("webhooks/in/", include("webhooks_app.inbound.urls"))`."""

from django.urls import re_path

from .views import receive

app_name = "webhooks_in"
# The trailing slash is optional, because the URL is entered manually and a POST cannot be redirected.
urlpatterns = [
    re_path(r"^(?P<provider>[a-z0-9-]{1,64})(?:/(?P<tenant>[^/\x00]{1,128}))?/?$", receive, name="receive"),
]
