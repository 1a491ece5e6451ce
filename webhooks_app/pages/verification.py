"""Code samples that verify the signature of a request."""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from django.template import TemplateDoesNotExist
from django.template.loader import select_template
from django.utils.translation import gettext

from .. import conf
from .endpoint_form.delivery import get_scheme_label

_EXTENSIONS_BY_LANGUAGE: Final = {
    "Python": "py",
    "JavaScript": "js",
    "Ruby": "rb",
    "PHP": "php",
    "Go": "go",
    "Java": "java",
}
# A template's first line can be a comment such as `# Install: pip install cryptography`.
_INSTALL_COMMENT: Final = re.compile(r"(?:#|//) Install: (.+)\n")
# Maps a scheme to another scheme whose templates it uses if it has none of its own.
_SHARED_TEMPLATES: Final = {"rfc9421-es256": "rfc9421", "svix": "v1"}


class Sample(NamedTuple):
    """A code sample, and the command that installs its dependencies if it has any."""

    code: str
    install_command: str = ""


def build_samples(schemes: Iterable[str], *, has_batches: bool = False) -> dict[str, dict[str, Sample]]:
    """Return the code samples for signature schemes, as `{scheme label: {programming language: sample}}`.

    `has_batches` adds the samples that handle an array of events.
    """
    samples = {get_scheme_label(scheme): _render_snippets(scheme) for scheme in schemes}
    if has_batches:
        samples[gettext("Batches")] = _render_snippets("batch")
    return samples


def _render_snippets(scheme: str) -> dict[str, Sample]:
    context = {"scheme": scheme, "header": conf.current().SHA256_HEADER}
    names = (scheme, _SHARED_TEMPLATES.get(scheme, scheme))
    snippets = {}
    for language, extension in _EXTENSIONS_BY_LANGUAGE.items():
        with suppress(TemplateDoesNotExist):
            template = select_template(
                [f"webhooks_app/verification/{name}.{extension}.txt" for name in names]
            )
            code = template.render(context).strip()
            match = _INSTALL_COMMENT.match(code)
            snippets[language] = Sample(code[match.end() :].strip(), match[1]) if match else Sample(code)
    return snippets
