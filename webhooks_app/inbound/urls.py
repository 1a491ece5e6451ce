"""What a host includes: `path("webhooks/in/", include("webhooks_app.inbound.urls"))`."""

from django.urls import re_path

from .views import receive

app_name = "webhooks_in"
# With and without a slash at the end: people copy the URL by hand, and a POST cannot be redirected.
urlpatterns = [
    re_path(r"^(?P<provider>[a-z0-9-]{1,64})(?:/(?P<tenant>[^/\x00]{1,128}))?/?$", receive, name="receive"),
]
