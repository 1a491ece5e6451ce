"""The trimming rule for values that people paste into forms, requests, commands and settings."""

from typing import Final

_WHITESPACE: Final = (
    " \t\n\v\f\r\x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a"
    "\u2028\u2029\u202f\u205f\u3000"
)
# The soft hyphen, zero-width spaces and joiners, invisible operators and the byte order mark.
_ZERO_WIDTH: Final = "\xad\u180e\u200b\u200c\u200d\u2060\u2061\u2062\u2063\u2064\ufeff"
_DIRECTION_MARKS: Final = "\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"
_TRIMMED: Final = _WHITESPACE + _ZERO_WIDTH + _DIRECTION_MARKS


def trim(text: str) -> str:
    """Remove whitespace and invisible characters from both ends of `text`."""
    return text.strip(_TRIMMED)
