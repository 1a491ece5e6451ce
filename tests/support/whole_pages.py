"""Make the browser parse a whole portal page before it paints, so that layout shifts are repeatable.

On a busy machine, it can otherwise paint half of a row, which moves when the other half is parsed. Shifts
that deferred scripts, fonts and images cause are still measured.
"""

BLOCKER = b'<link rel="expect" href="#end-of-parsing" blocking="render">'
END = b'<template id="end-of-parsing"></template>'


def paint_whole_pages(get_response):
    """Return a middleware that adds the blocker to the portal pages that Chromium requests."""

    def middleware(request):
        response = get_response(request)
        is_browser = "Chrome" in request.headers.get("User-Agent", "")
        if is_browser and not response.streaming and _is_portal_page(response.content):
            response.content = response.content.replace(b"</head>", BLOCKER + b"</head>", 1) + END
            response["Content-Length"] = len(response.content)
        return response

    return middleware


def _is_portal_page(content):
    return b"</head>" in content and b"wh-portal" in content
