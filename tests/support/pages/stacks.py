"""Read the code that a page of the portal shows for each framework."""

import re
from html import unescape


def read_stacks(html):
    """Return `{framework: [(title, code), ...]}`."""
    picker = html.partition('<fieldset class="wh-stacks">')[2].partition("</fieldset>")[0]
    stacks = {}
    for option in picker.split("<label>")[1:]:
        label, _, code = option.partition("</label>")
        blocks = re.findall(r"(?s)<b>(.*?)</b>.*?<pre[^>]*>(.*?)</pre>", code)
        stacks[_read_text(label)] = [(_read_text(title), unescape(text)) for title, text in blocks]
    return stacks


def _read_text(html):
    return unescape(re.sub("<[^>]*>|[\u2066-\u2069]", "", html)).strip()
