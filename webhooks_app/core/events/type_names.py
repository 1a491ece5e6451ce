"""The forms that an event type's name takes in URLs and headings."""

import re


def url_name(event_type: str) -> str:
    """Return the name for a URL path.

    Proxies and clients collapse "//" and "/./" in a path. If a name contains either sequence, all of its
    slashes are replaced with "~". Event types cannot contain "~", so two types never share a URL.
    """
    return event_type.replace("/", "~") if "//" in event_type or "/./" in event_type else event_type


def from_url_name(name: str) -> str:
    """Return the event type for a result of `url_name()`."""
    return name.replace("~", "/")


def group_title(event_type: str) -> str:
    """Return the heading for a type, such as "User account" for `user_account.created`."""
    return re.sub("[_-]", " ", re.split("[./:]", event_type)[0]).capitalize()
