"""Remove the templates' indentation from pages, so that assertions do not depend on where lines break.

Only Django's test client gets these pages. Browsers and separate projects get the original markup.
"""

import re

BLOCKS = (
    "article|br|d[dlt]|details|div|fieldset|figcaption|figure|form|h[1-3]|header|legend|li|main|nav|[ou]l"
    "|option|p|pre|section|select|summary|svg|t[dhr]|table|tbody|thead"
)
BLOCK_TAG = re.compile(rf"</?({BLOCKS})\b")
# A tag, or a whole element in which white space is content.
MARKUP = re.compile(r"""(<(pre|textarea|script|style)\b.*?</\2>|</?[a-z](?:"[^"]*"|[^>"])*>)""", re.DOTALL)


def remove_indentation(get_response):
    """Return a middleware that applies `join_lines()` to HTML responses."""

    def middleware(request):
        response = get_response(request)
        is_html = not response.streaming and response.get("Content-Type", "").startswith("text/html")
        if is_html and request.META["SERVER_NAME"] == "testserver":
            response.content = join_lines(response.text)
            if "Content-Length" in response:
                response["Content-Length"] = len(response.content)
        return response

    return middleware


def join_lines(html):
    """Replace each line break with a space, or remove it next to a block and at the edges of an element."""
    parts = MARKUP.split(html)
    texts = parts[0::3]
    tags = [
        tag if is_verbatim else _join_attributes(tag)
        for tag, is_verbatim in zip(parts[1::3], parts[2::3], strict=True)
    ]
    joined = []
    for before, text, after in zip(["", *tags], texts, [*tags, ""], strict=True):
        text = re.sub(r"\s*\n\s*", "\n", text)
        if not before.startswith(("</", "<input")) or BLOCK_TAG.match(before):
            text = text.removeprefix("\n")
        if after.startswith("</") or BLOCK_TAG.match(after):
            text = text.removesuffix("\n")
        joined += [text.replace("\n", " "), after]
    return "".join(joined)


def _join_attributes(tag):
    return re.sub(r'("[^"]*")|\s+', lambda match: match[1] or " ", tag).replace(" >", ">")
