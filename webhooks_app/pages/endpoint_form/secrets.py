"""Remove secrets from submitted input before it is displayed again or saved as a draft.

A draft is form input that the portal keeps when the user's session has expired.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from django.http import QueryDict

from ...core.chat.urls import detect_chat_format, is_masked, is_secret_url
from ...core.http.headers import MAX_NAME_LENGTH, is_secret
from ...core.text.trimming import trim
from ...destinations.extensions import get_formats

# A form field holds a secret if its name ends with one of these.
SECRET_SUFFIXES: Final = ("password", "secret", "token", "private_key")
# The name of the checkbox for Basic authentication without a password. If it is selected, the username is a
# secret, such as an API key.
EMPTY_PASSWORD: Final = "basic_password_is_empty"  # noqa: S105
_PRIVATE_KEY: Final = re.compile(
    r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----.*?(?:-----END [A-Z ]{0,20}PRIVATE KEY-----|\Z)", re.DOTALL
)
# Group 1 is the scheme, and group 2 is the credentials before the "@". The second alternative in group 2
# matches a password that contains an unescaped "/", "?" or "#". Its lookahead excludes a colon that is
# followed by a port number.
URL_CREDENTIALS: Final = re.compile(r"\A([^/]*://)([^/?#]*|[^/?#:@\[]*:(?![0-9]*[/?#,])[^@]*)@")
# The fields into which users paste a URL. In any other field, only text that is a whole URL counts as one.
_URL_FIELDS: Final = ("url", "oauth_token_url", "username")
_WHOLE_URL_WITH_CREDENTIALS: Final = re.compile(r"[A-Za-z][\w+.-]*://[^/?#\s:@]*:[^/?#\s]*@\S+")
# A broker's connection string with a password in a place that URL_CREDENTIALS does not cover.
_CONNECTION_STRING: Final = re.compile(r"(?i)(?!http).*(?::[^/:@]*@|password=|SharedAccessKey=)")
_HEADER_INPUT: Final = re.compile(r"(header_\d+)_(name|value)")
# Header names consist of words such as "api", "GitHub" or "SHA256". Random tokens rarely do.
_WORD: Final = r"(?:[a-z]{1,16}|[A-Z]{1,16}|(?:[A-Z][a-z]{1,15}){1,3}|[a-z]{1,16}[A-Z][a-z]{1,15})[0-9]{0,3}"
_PLAUSIBLE_NAME: Final = re.compile(rf"{_WORD}(?:[-_]{_WORD})*")
# Text in a name input is more likely to be a misplaced password if the row has no value. Such text is
# displayed only if it is spelled like a conventional header name.
_CONVENTIONAL_NAME: Final = re.compile(
    r"(?i:authorization|api[-_]?key|x-.+)|[A-Z][A-Za-z]*(?:-[A-Z][A-Za-z]*)+"
)


def remove_embedded_secrets(text: str) -> str:
    """Remove the credentials from a URL and the private keys from PEM text."""
    return URL_CREDENTIALS.sub(r"\1", _PRIVATE_KEY.sub("", text))


def _remove_field_secrets(name: str, text: str) -> str:
    if name in _URL_FIELDS or _WHOLE_URL_WITH_CREDENTIALS.fullmatch(trim(text)):
        return remove_embedded_secrets(text)
    return _PRIVATE_KEY.sub("", text)


def move_private_key(data: QueryDict) -> None:
    """Split a PEM file that has both a certificate and its key, unless a key is entered separately."""
    text = data.get("client_certificate", "")
    if (match := _PRIVATE_KEY.search(text)) and not trim(data.get("private_key", "")):
        data["client_certificate"], data["private_key"] = _PRIVATE_KEY.sub("", text), match[0]


def is_secret_input(name: str, explicit: bool | None = None) -> bool:
    """Return whether to hide a header's value.

    `explicit` is the user's choice. If it is None, the header's name decides. A Cookie header is not allowed,
    but its value must still be hidden when the form is displayed with that error.
    """
    return name.lower() == "cookie" or is_secret(name, explicit)


def get_displayable_name(text: str, *, has_value: bool) -> str:
    """Return the header name at the start of a name input, or "" if the text may be a misplaced secret."""
    name, *rest = re.split(r"[\s:=]", trim(text), maxsplit=1)
    is_likely_name = (has_value and not rest) or _CONVENTIONAL_NAME.fullmatch(name)
    return name if is_likely_name and len(name) <= MAX_NAME_LENGTH and _PLAUSIBLE_NAME.fullmatch(name) else ""


def has_secret_url(data: Mapping[str, Any]) -> bool:
    """Return whether the submitted URL is itself a credential, as the URLs of chat services are."""
    url = trim(data.get("url", ""))
    if _CONNECTION_STRING.match(remove_embedded_secrets(url)):
        return True
    body_format = get_formats().get(data.get("format", ""))
    is_chat = is_secret_url(url) or detect_chat_format(url) or (body_format and body_format.has_secret_url)
    return bool(is_chat) and not is_masked(url)


def remove_secrets(data: QueryDict) -> QueryDict:
    """Return a copy of a submitted form without its secrets."""
    result = QueryDict(mutable=True)
    for key, texts in data.lists():
        row, column = match.groups() if (match := _HEADER_INPUT.fullmatch(key)) else ("", "")
        name = trim(data.get(f"{row}_name", ""))
        if column == "name":
            displayed = get_displayable_name(name, has_value=bool(data.get(f"{row}_value")))
            # If the name may be a secret, omit the input instead of blanking it. Submitting a restored draft
            # with a blank name would remove the saved header.
            if displayed or not name:
                result[key] = displayed
        elif column == "value" and (not name or is_secret_input(name) or data.get(f"{row}_hidden")):
            continue
        elif not key.endswith(SECRET_SUFFIXES):
            result.setlist(key, [_remove_field_secrets(key, text) for text in texts])
    if data.get(EMPTY_PASSWORD):
        result.pop("basic_username", None)
    if has_secret_url(data):
        result.pop("url", None)
    return result
