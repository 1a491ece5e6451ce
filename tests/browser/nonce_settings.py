"""The test settings with a policy that allows only scripts and styles with a nonce."""

from tests import settings
from tests.settings import *  # noqa: F403
from tests.support.content_policy import build_nonce_settings

globals().update(build_nonce_settings(settings.MIDDLEWARE, settings.TEMPLATES[0]))
WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_CSP": None}
