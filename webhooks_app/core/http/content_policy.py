"""Build the portal's Content-Security-Policy header, which a project can extend."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

Directives = Mapping[str, Sequence[str]]

# Maps a directive to the one that browsers apply if it is absent (CSP Level 3, "directive fallback list").
_FALLBACKS: Final = {
    **dict.fromkeys(
        ("child-src", "connect-src", "font-src", "frame-src", "img-src", "manifest-src", "media-src"),
        "default-src",
    ),
    **dict.fromkeys(("object-src", "script-src", "style-src"), "default-src"),
    **dict.fromkeys(("script-src-attr", "script-src-elem", "worker-src"), "script-src"),
    **dict.fromkeys(("style-src-attr", "style-src-elem"), "style-src"),
}
_DIRECTIVES: Final = {*_FALLBACKS, "default-src", "base-uri", "form-action", "report-to", "report-uri"}
# Printable ASCII without the space, comma and semicolon, which separate sources, policies and directives.
_SOURCE: Final = re.compile(r"[!-+\--:<-~]+")
# Without single quotes, browsers read these keywords as host names.
_KEYWORD: Final = re.compile(r"self|none|strict-dynamic|(?:wasm-)?unsafe-[a-z]+|(?:nonce|sha\d{3})-[^.]+")


def parse_directives(value: Any) -> dict[str, tuple[str, ...]]:
    """Parse a dict that maps directives to lists of sources. Raises TypeError or ValueError."""
    if not isinstance(value, Mapping):
        raise TypeError("must be a dict")
    for name, sources in value.items():
        if name == "frame-ancestors":
            raise ValueError("cannot contain frame-ancestors, which PORTAL_ORIGINS sets")
        if name not in _DIRECTIVES:
            raise ValueError(f"contains {name!r}, which is not one of {', '.join(sorted(_DIRECTIVES))}")
        if not isinstance(sources, list | tuple):
            raise TypeError(f"must have a list of sources for {name}")
        for source in sources:
            if not isinstance(source, str) or not _SOURCE.fullmatch(source):
                raise ValueError(f"contains {source!r}, which is not a single source")
            if _KEYWORD.fullmatch(source):
                raise ValueError(f"contains the keyword {source}, which must be written \"'{source}'\"")
    return {name: tuple(sources) for name, sources in value.items()}


def build_policy(*, static_origin: str, frame_origins: Sequence[str], extra: Directives) -> str:
    """Return a policy that allows the site's own resources and the sources in `extra`.

    A directive in `extra` also gets the sources of the directive that it replaces, so that an addition never
    blocks one of the portal's own files.
    """
    own: Directives = {
        "default-src": ["'self'", static_origin],
        "img-src": ["data:"],
        "base-uri": [],
        "form-action": ["'self'"],
        "frame-ancestors": ["'self'", *(origin.rstrip("/") for origin in frame_origins)],
    }

    def list_sources(name: str) -> list[str]:
        inherited = list_sources(_FALLBACKS[name]) if name in _FALLBACKS else []
        sources = [*inherited, *own.get(name, ()), *extra.get(name, ())]
        return [source for source in dict.fromkeys(sources) if source not in ("", "'none'")]

    return "; ".join(" ".join([name, *(list_sources(name) or ["'none'"])]) for name in {**own, **extra})
