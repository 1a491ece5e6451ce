"""Code samples that verify the signature of a request, and the handlers that call them."""

import re
from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

from django.template import TemplateDoesNotExist
from django.template.loader import render_to_string, select_template
from django.utils.translation import gettext

from .. import conf
from ..core.proofs.standard_keys import CHALLENGE_SCHEMES
from .endpoint_form.delivery import get_scheme_label

_EXTENSIONS_BY_LANGUAGE: Final = {
    "Python": "py",
    "JavaScript": "js",
    "Ruby": "rb",
    "PHP": "php",
    "Go": "go",
    "Java": "java",
    "C#": "cs",
}
# A template's first line can be a comment such as `# Install: pip install cryptography`.
_INSTALL_COMMENT: Final = re.compile(r"(?:#|//) Install: (.+)\n")
# The next line can name the sample's file. Only such a sample promises the function that the handlers call.
_FILE_COMMENT: Final = re.compile(r"(?:#|//) File: (.+)\n")
# In a handler's template, each of these comments starts a new file, or lines to add to an existing one.
_BLOCK_COMMENT: Final = re.compile(r"^(?:#|//) (File|Add to): (.+)\n", re.MULTILINE)
# Maps a scheme to another scheme whose templates it uses if it has none of its own.
_SHARED_TEMPLATES: Final = {"rfc9421-es256": "rfc9421", "svix": "v1"}


class Framework(NamedTuple):
    """A web framework. `key` names its handler's template, and `path` is where that receives requests."""

    key: str
    name: str
    language: str
    path: str = "/webhooks"


FRAMEWORKS: Final = (
    Framework("django", "Django", "Python"),
    Framework("flask", "Flask", "Python"),
    Framework("fastapi", "FastAPI", "Python"),
    Framework("express", "Express", "JavaScript"),
    Framework("nextjs", "Next.js", "JavaScript"),
    Framework("go", "Go", "Go"),
    Framework("spring-boot", "Spring Boot", "Java"),
    Framework("php", "PHP", "PHP", "/webhooks.php"),
    Framework("rails", "Rails", "Ruby"),
    Framework("aspnet-core", "ASP.NET Core", "C#"),
)


class Sample(NamedTuple):
    """A code sample, with the command that installs its dependencies and its file's name, if it has them."""

    code: str
    install_command: str = ""
    file: str = ""


class Block(NamedTuple):
    """A part of a handler: a new file, or lines to add to an existing one."""

    file: str
    code: str
    is_addition: bool


class Stack(NamedTuple):
    """Everything that a receiver in one framework needs.

    Attributes:
        functions: The sample for each scheme's label, or None if the language has none.
        handler: Empty if no sample has the function that the handler calls.
        challenge: The function that responds to the challenge of Standard Webhooks, if URLs must pass that.
    """

    framework: Framework
    functions: dict[str, Sample | None]
    handler: list[Block]
    batch: Sample | None
    challenge: Sample | None


class Samples(dict[str, dict[str, Sample]]):
    """The samples as `{label: {programming language: sample}}`, which projects' copied templates read.

    Attributes:
        stacks: The same samples by framework, with the handlers.
        standard_label: The label of the scheme `v1` if it is among them. Any language can verify it.
        needs_endpoint_id: Whether the scheme `v2a` is among them.
    """

    stacks: list[Stack]
    standard_label: str
    needs_endpoint_id: bool


def build_samples(schemes: Collection[str], *, has_batches: bool = False) -> Samples:
    """Return the code samples for signature schemes.

    `has_batches` adds the samples that handle an array of events.
    """
    by_scheme = {get_scheme_label(scheme): _render_snippets(scheme) for scheme in schemes}
    batches = _render_snippets("batch") if has_batches else {}
    has_challenge = conf.current().URL_PROOF == "standard" and not CHALLENGE_SCHEMES.isdisjoint(schemes)
    challenges = _render_snippets("challenge") if has_challenge else {}
    samples = Samples(by_scheme)
    if has_batches:
        samples[gettext("Batches")] = batches
    samples.standard_label = get_scheme_label("v1") if "v1" in schemes else ""
    samples.needs_endpoint_id = "v2a" in schemes
    samples.stacks = []
    for framework in FRAMEWORKS:
        functions = {label: snippets.get(framework.language) for label, snippets in by_scheme.items()}
        batch = batches.get(framework.language)
        if batch or any(functions.values()):
            has_handler = any(sample and sample.file for sample in functions.values())
            handler = _render_handler(framework) if has_handler else []
            challenge = challenges.get(framework.language)
            samples.stacks.append(Stack(framework, functions, handler, batch, challenge))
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
            install_command, code = _split_comment(_INSTALL_COMMENT, template.render(context).strip())
            file, code = _split_comment(_FILE_COMMENT, code)
            snippets[language] = Sample(code, install_command, file)
    return snippets


def _split_comment(comment: re.Pattern[str], code: str) -> tuple[str, str]:
    """Return the value of a comment at the start of the code, and the remaining code."""
    match = comment.match(code)
    return (match[1].strip(), code[match.end() :].strip()) if match else ("", code)


def _render_handler(framework: Framework) -> list[Block]:
    text = render_to_string(f"webhooks_app/verification/handlers/{framework.key}.txt")
    _, *parts = _BLOCK_COMMENT.split(text)
    return [
        Block(file.strip(), code.strip(), is_addition=kind == "Add to")
        for kind, file, code in zip(parts[0::3], parts[1::3], parts[2::3], strict=True)
    ]
