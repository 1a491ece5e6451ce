"""Hide the portal's cookies in Django's error reports.

Django hides cookies by name. Extending its pattern also covers errors in middleware, which no view sees.
"""

import re
from typing import Any, Final

from django.views.debug import get_default_exception_reporter_filter

# A project's own pattern can lack HTTP_COOKIE, which repeats every cookie.
_PORTAL_COOKIES: Final = "|^(?:webhooks_portal|webhooks_portal_draft|HTTP_COOKIE)$"


def hide_portal_cookies(**kwargs: Any) -> None:
    """Add the cookies to the `hidden_settings` of the project's filter. Repeated calls are cheap."""
    try:
        report_filter: Any = get_default_exception_reporter_filter()
        hidden = report_filter.hidden_settings
        if _PORTAL_COOKIES not in hidden.pattern:
            comment_end = "\n" if hidden.flags & re.VERBOSE else ""
            report_filter.hidden_settings = re.compile(
                hidden.pattern + comment_end + _PORTAL_COOKIES, hidden.flags
            )
    except (AttributeError, ImportError):
        pass  # A filter that is missing, or is not based on Django's, must not make every request fail.
