"""The settings of a web server that serves the test database. WEB_SITE holds the test's choices as JSON."""

import json
import os

from tests.settings import *  # noqa: F403
from tests.settings import DATABASES

SITE = json.loads(os.environ["WEB_SITE"])
DATABASES = {"default": {**DATABASES["default"], **SITE["database"]}}
WEBHOOKS = SITE["webhooks"]
ROOT_URLCONF = "tests.e2e.web_urls"
