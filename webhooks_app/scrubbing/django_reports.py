"""Hide the portal's cookies and the proxy's password in Django's error reports.

Django hides cookies and settings by name. Extending its pattern also covers errors in middleware, which no
view sees.
"""

import re
from typing import Any, Final

from django.views.debug import get_default_exception_reporter_filter

# A project's own pattern can lack HTTP_COOKIE, which repeats every cookie.
_HIDDEN_NAMES: Final = "|^(?:webhooks_portal|webhooks_portal_draft|HTTP_COOKIE|PROXY_URL)$"


def extend_hidden_names(**kwargs: Any) -> None:
    """Add the names to the `hidden_settings` of the project's filter. Repeated calls are cheap."""
    try:
        report_filter: Any = get_default_exception_reporter_filter()
        hidden = report_filter.hidden_settings
        if _HIDDEN_NAMES not in hidden.pattern:
            comment_end = "\n" if hidden.flags & re.VERBOSE else ""
            report_filter.hidden_settings = re.compile(
                hidden.pattern + comment_end + _HIDDEN_NAMES, hidden.flags
            )
    except AttributeError, ImportError:
        pass  # A filter that is missing, or is not based on Django's, must not make every request fail.
