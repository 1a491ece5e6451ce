"""Code samples that verify the signature of a request."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from django.template import TemplateDoesNotExist
from django.template.loader import select_template

from .. import conf
from .endpoint_form.delivery import get_scheme_label

_EXTENSIONS_BY_LANGUAGE: Final = {"Python": "py", "JavaScript": "js"}
# Maps a scheme to another scheme whose templates it uses if it has none of its own.
_SHARED_TEMPLATES: Final = {"rfc9421-es256": "rfc9421", "svix": "v1"}


def build_samples(schemes: Iterable[str]) -> dict[str, dict[str, str]]:
    """Return the code samples for signature schemes, as `{scheme label: {programming language: code}}`."""
    return {get_scheme_label(scheme): _render_snippets(scheme) for scheme in schemes}


def _render_snippets(scheme: str) -> dict[str, str]:
    context = {"scheme": scheme, "header": conf.current().SHA256_HEADER}
    names = (scheme, _SHARED_TEMPLATES.get(scheme, scheme))
    snippets = {}
    for language, extension in _EXTENSIONS_BY_LANGUAGE.items():
        with suppress(TemplateDoesNotExist):
            template = select_template(
                [f"webhooks_app/verification/{name}.{extension}.txt" for name in names]
            )
            snippets[language] = template.render(context).strip()
    return snippets
