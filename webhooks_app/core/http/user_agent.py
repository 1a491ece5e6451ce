"""Derive the User-Agent header from the product's name."""

import re
import unicodedata
from functools import lru_cache
from typing import Final

# Latin letters that Unicode does not decompose into an ASCII letter and an accent.
_SPELLINGS: Final = str.maketrans(
    {"ß": "ss", "æ": "ae", "Æ": "Ae", "œ": "oe", "Œ": "Oe", **dict(zip("ıøØłŁđĐ", "ioOlLdD", strict=True))}
)


@lru_cache(maxsize=1)
def format_user_agent(product_name: str) -> str:
    """Return a product token such as `Acme-Pay-Webhooks/1.0` (RFC 9110, section 10.1.5).

    The version is constant, so that an upgrade does not affect the receivers' firewall rules.
    """
    letters = unicodedata.normalize("NFKD", product_name.translate(_SPELLINGS).replace("™", ""))
    unaccented = "".join(letter for letter in letters if not unicodedata.combining(letter))
    words = re.findall(r"[A-Za-z0-9]+(?:\.[A-Za-z0-9]+)*", unaccented)
    if not words or words[-1].lower() != "webhooks":
        words.append("Webhooks")
    return f"{'-'.join(words)}/1.0"
