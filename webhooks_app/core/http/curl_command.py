"""Format an HTTP request as a curl command for a POSIX shell."""

import re
from collections.abc import Iterable
from shlex import quote
from typing import Final

from ..text.untrusted import escape_unprintable

# Linux limits one argument to 128 KiB. A larger body is piped from the shell's built-in printf, to which the
# limit does not apply.
_MAX_ARGUMENT_BYTES: Final = 100_000


def format_curl_command(
    method: str, url: str | None, headers: Iterable[tuple[str, str | None]], body: bytes
) -> str:
    """Return a command that sends exactly `body`, and that contains only printable characters.

    Pass None for a URL or header value that must not be shown. The command then reads the value from a shell
    variable. If a header's variable is not set, curl omits the header.
    """
    target = '"$WEBHOOK_URL"' if url is None else quote(url)
    lines = [f"curl --globoff -X {quote(method)} {target}"]
    for name, value in headers:
        if value is None:
            # The endpoint owner chooses the header name. Without the prefix, that name could make the command
            # send an existing variable from the shell of the user who runs it.
            variable = "WEBHOOK_HEADER_" + re.sub("[^A-Z0-9]", "_", name.upper())
            lines.append(f'-H {quote(f"{name}: ")}"${variable}"')
        else:
            lines.append(f"-H {quote(f'{name}: {value}')}")
    command = "".join(f"{escape_unprintable(line)} \\\n  " for line in lines)
    text = body.decode("utf-8", "surrogateescape")
    if text.isprintable() and len(body) <= _MAX_ARGUMENT_BYTES:
        return f"{command}--data-raw {quote(text)}"
    return f"printf %b {quote(''.join(map(_escape_for_printf, text)))} |\n{command}--data-binary @-"


def _escape_for_printf(character: str) -> str:
    if character.isprintable():
        return character.replace("\\", "\\\\")
    return "".join(f"\\0{byte:03o}" for byte in character.encode("utf-8", "surrogateescape"))
