"""Mask secrets in free text, such as exception and log messages."""

import re
from typing import Final

FILTERED: Final = "[Filtered]"

# In each pattern, the first group is kept and the rest of the match is masked.
_TOKEN_PATTERNS: Final = (
    re.compile(r"(hooks\.slack(?:-gov)?\.com/|discord(?:app)?\.com/api/|\.office\.com/webhook)[^\s'\"]+"),
    re.compile(r"(/paths/invoke/?\?)[^\s'\"]+"),
    re.compile(r"(key_[0-9A-Z]{26}_)[\w-]+"),
    re.compile(r"(whsec_|whsk_|whpull_)[\w+/=%-]{8,}"),
    re.compile(r"(/enter/|%2Fenter%2F|webhooks_portal=)[\w-]{43}"),
)
_CREDENTIAL_PATTERNS: Final = (
    re.compile(r"(://)[^\s/]+(?=@)"),
    re.compile(r"(://[^\s/?'\"]+[/?])[^\s'\"]+"),
    re.compile(r"(with url: )\S+"),  # urllib3 reports the path separately from the host.
    re.compile(r"\b(Bearer |Basic )[^\s'\"]{8,}"),
    re.compile(r"(Failing row contains |PRIVATE KEY-----).+", re.DOTALL),
)


def mask_tokens(text: str) -> str:
    """Mask API keys, signing secrets, portal tokens and chat URLs, which have recognizable formats."""
    for pattern in _TOKEN_PATTERNS:
        text = pattern.sub(rf"\1{FILTERED}", text)
    return text


def mask_credentials(text: str) -> str:
    """Mask URL passwords and paths, authorization values, private keys and rows quoted by PostgreSQL."""
    for pattern in _CREDENTIAL_PATTERNS:
        text = pattern.sub(rf"\1{FILTERED}", text)
    return text
