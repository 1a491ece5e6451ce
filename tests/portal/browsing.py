"""Read a page's links and forms, and submit the forms as a browser would."""

import re
from html import unescape
from typing import NamedTuple
from urllib.parse import urljoin

from tests.support.pages.html import FormReader


class Form(NamedTuple):
    method: str
    url: str
    values: dict


def get_attribute(tag, name):
    match = re.search(rf'\s{name}="([^"]*)"', tag)
    return unescape(match[1]) if match else ""


def read_links(html, url):
    tags = re.findall(r"<a\s[^>]*>", html)
    return [urljoin(url, get_attribute(tag, "href")).partition("#")[0] for tag in tags]


def read_forms(html, url):
    """Return a submission for each button of each form."""
    forms = []
    for tag, content in re.findall(r"(?s)(<form\b[^>]*>)(.*?)</form>", html):
        reader = FormReader()
        # Select every row of a list.
        reader.feed(content.replace('name="id"', 'name="id" checked'))
        for button in re.findall(r"<button\b[^>]*>", content):
            if get_attribute(button, "type") == "button":
                continue
            action = get_attribute(button, "formaction") or get_attribute(tag, "action")
            name = get_attribute(button, "name")
            values = {**reader.values, **({name: get_attribute(button, "value")} if name else {})}
            forms.append(Form(get_attribute(tag, "method") or "get", urljoin(url, action), values))
    return forms


def open_form(client, url, /, **values):
    """Return the values of a page's last form that posts to the page itself."""
    forms = read_forms(client.get(url).text, url)
    [*_, form] = (form for form in forms if form.method == "post" and form.url == url)
    return {name: value for name, value in form.values.items() if name != "check"} | values
