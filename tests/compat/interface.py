"""Describe the public interface of the importable `webhooks_app` as `{kind: {name: [fact, ...]}}`.

A later version must keep every name and every fact. Facts that start with "requires" work the other way
around: a later version may drop one, but must not add one.
"""

import dataclasses
import inspect
import json
import re
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import django
from django.core.management import call_command, get_commands, load_command_class
from django.db.models import Model
from django.dispatch import Signal
from django.test import Client
from django.urls import URLResolver, get_resolver

from .traffic import Items, exports, filters, signals

REQUIRES = "requires "

# Public modules and their public names. None stands for `__all__`, or else for all that the module defines.
PUBLIC = {
    "webhooks_app": None,
    "webhooks_app.admin": "register unregister",
    "webhooks_app.agents": None,
    "webhooks_app.agents.a2a": "METHODS answer create delete get list_all notify",
    "webhooks_app.agents.mcp": "METHODS Refusal answer list_types subscribe terminate unsubscribe",
    "webhooks_app.api.urls": "app_name urlpatterns",
    "webhooks_app.db.routers": "DedicatedDatabaseRouter",
    "webhooks_app.destinations": None,
    "webhooks_app.destinations.memory": "forget records_in",
    "webhooks_app.endpoints": None,
    "webhooks_app.events": None,
    "webhooks_app.notifications": None,
    "webhooks_app.exceptions": None,
    "webhooks_app.inbound": None,
    "webhooks_app.inbound.urls": "app_name urlpatterns",
    "webhooks_app.extensions": None,
    "webhooks_app.models": None,
    "webhooks_app.outcomes": None,
    "webhooks_app.portal.urls": "app_name urlpatterns",
    "webhooks_app.portal_links": None,
    "webhooks_app.repairs": None,
    "webhooks_app.sending": None,
    "webhooks_app.signals": None,
    "webhooks_app.erasure": None,
    "webhooks_app.tenants": None,
    "webhooks_app.testing": None,
    "webhooks_app.testing.fixtures": "webhook_events",
    "webhooks_app.topics": None,
    "webhooks_app.urls": None,
}


def public_names(path: str) -> list[str]:
    """Return the public names of a module in PUBLIC."""
    module = import_module(path)
    if PUBLIC[path]:
        return [name for name in PUBLIC[path].split() if hasattr(module, name)]
    return getattr(module, "__all__", None) or [
        name
        for name, value in vars(module).items()
        if name[0] != "_" and (isinstance(value, Signal) or getattr(value, "__module__", "") == path)
    ]


def breaking_changes(old: dict[str, list[str]], new: dict[str, list[str]]) -> list[str]:
    """Compare two descriptions of one kind."""
    changes = [f"{name} was removed" for name in old.keys() - new.keys()]
    for name in old.keys() & new.keys():
        before, after = set(old[name]), set(new[name])
        changes += [f"{name} lost: {fact}" for fact in before - after if not fact.startswith(REQUIRES)]
        changes += [f"{name} now {fact}" for fact in after - before if fact.startswith(REQUIRES)]
    return sorted(changes)


def signature(function: Any) -> list[str]:
    """Return the ways in which a function can be called."""
    facts = ["async" if inspect.iscoroutinefunction(function) else "sync"]
    for index, (name, parameter) in enumerate(inspect.signature(function).parameters.items()):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            facts.append(parameter.kind.description)
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            facts.append(f"{name} at {index}")
        if parameter.kind != parameter.POSITIONAL_ONLY:
            facts.append(f"keyword {name}")
        if parameter.default is parameter.empty:
            facts.append(REQUIRES + name)
        elif _is_literal(parameter.default):
            facts.append(f"{name}={parameter.default!r}")
    return facts


def _is_literal(value: object) -> bool:
    return value is None or type(value) in (str, int, float, bool, tuple)


def python() -> Items:
    for path in PUBLIC:
        module = import_module(path)
        for name in public_names(path):
            value = getattr(module, name)
            if inspect.isclass(value):
                yield from _class(f"{path}.{name}", value)
            else:
                yield f"{path}.{name}", signature(value) if inspect.isfunction(value) else []


def _class(path: str, cls: type) -> Items:
    if issubclass(cls, Model):
        yield path, [f"table {cls._meta.db_table}", *(f"field {field.name}" for field in cls._meta.fields)]
        return
    facts = [f"subclass of {base.__name__}" for base in cls.__mro__[1:-1]]
    if isinstance(getattr(cls, "code", None), str):
        facts.append(f"code {cls.code}")
    own = [base for base in cls.__mro__ if base.__module__.startswith("webhooks_app")]
    for name in sorted({name for base in own for name in (*vars(base), *inspect.get_annotations(base))}):
        member = getattr(cls, name, None)
        if inspect.isfunction(member) and (name == "__init__" or name[0] != "_"):
            yield f"{path}.{name}", signature(member)
        elif name[0] != "_":
            facts.append(f"attribute {name}")
    yield path, facts


def settings() -> Items:
    from webhooks_app.conf import Settings

    for field in dataclasses.fields(Settings):
        yield field.name, [repr(field.default)] if _is_literal(field.default) else []


def commands() -> Items:
    for name, app in get_commands().items():
        if app == "webhooks_app":
            yield from _parser(name, load_command_class(app, name).create_parser("manage.py", name))


def _parser(name: str, parser: Any) -> Items:
    facts = []
    positional = [action for action in parser._actions if not action.option_strings]
    for action in parser._actions:
        # call_command() accepts the destination as a keyword, so the destination is public too.
        for flag in action.option_strings or [f"argument {positional.index(action)}"]:
            facts.append(f"{flag} {'switches' if action.nargs == 0 else 'sets'} {action.dest}")
        facts += [f"{action.dest} accepts {choice}" for choice in action.choices or ()]
        if action.required and action.nargs != "*":
            facts.append(REQUIRES + action.dest)
        if isinstance(action.choices, dict):
            for subcommand, subparser in action.choices.items():
                yield from _parser(f"{name} {subcommand}", subparser)
    yield name, facts


def tasks() -> Items:
    from celery import current_app

    from webhooks_app import beat_schedule

    import_module("webhooks_app.tasks")
    for name, task in current_app.tasks.items():
        if name.startswith("webhooks_app"):
            # Queued messages have positional arguments only, and at most two of them.
            yield name, [f"accepts {count} arguments" for count in range(3) if _accepts(task.run, count)]
    for name, entry in beat_schedule().items():
        yield f"beat {name}", [entry["task"]]


def _accepts(function: Any, count: int) -> bool:
    try:
        inspect.signature(function).bind(*range(count))
    except TypeError:
        return False
    return True


def imports() -> Items:
    """List the column headings that `webhooks_import` accepts."""
    from webhooks_app.importing.columns import _FIELDS_BY_HEADING

    yield from ((heading, [field]) for heading, field in _FIELDS_BY_HEADING.items())


def urls(resolver: Any = None, namespace: str = "") -> Items:
    resolver = resolver or get_resolver()
    for name in resolver.reverse_dict:
        if isinstance(name, str) and "webhooks" in namespace + name:
            matches = resolver.reverse_dict.getlist(name)
            yield namespace + name, [template for match in matches for template, _ in match[0]]
    for pattern in resolver.url_patterns:
        if isinstance(pattern, URLResolver) and pattern.namespace:
            yield from urls(pattern, f"{namespace}{pattern.namespace}:")


def openapi() -> Items:
    document = json.loads(Client().get("/webhooks/v1/openapi.json").content)
    components = document["components"]["schemas"]
    requests: set[str] = set()
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            facts = [f"operationId {operation['operationId']}"]
            for parameter in operation.get("parameters", ()):
                name = f"{parameter['in']} {parameter['name']}"
                facts += [name, *([REQUIRES + name] if parameter.get("required") else [])]
            bodies = {"request": operation.get("requestBody", {}), **operation["responses"]}
            _add_references(bodies["request"], components, requests)
            for status, body in bodies.items():
                if status == "request" or status.startswith("2"):
                    facts.append(status)
                    for media_type, content in body.get("content", {}).items():
                        facts += _schema(f"{status} {media_type}", content.get("schema", {}))
            yield f"{method.upper()} {path}", facts
    for name, schema in components.items():
        prefix = REQUIRES if name in requests else "always has "
        yield name, [*_schema("", schema), *(prefix + field for field in schema.get("required", ()))]


def _add_references(value: object, components: dict[str, Any], found: set[str]) -> None:
    for name in set(re.findall(r"#/components/schemas/([\w.-]+)", json.dumps(value))) - found:
        found.add(name)
        _add_references(components[name], components, found)


def _schema(path: str, schema: dict[str, Any]) -> Iterator[str]:
    types = schema.get("type") or schema.get("$ref", "").rpartition("/")[2] or []
    yield from (f"{path}: {name}" for name in ([types] if isinstance(types, str) else types))
    yield from (f"{path} = {value}" for value in schema.get("enum", ()))
    for variant in (*schema.get("allOf", ()), *schema.get("oneOf", ()), *schema.get("anyOf", ())):
        yield from _schema(path, variant)
    if "items" in schema:
        yield from _schema(f"{path}[]", schema["items"])
    for name, field in schema.get("properties", {}).items():
        yield from list(_schema(f"{path}.{name}", field)) or [f"{path}.{name}"]


def metrics() -> Items:
    from prometheus_client.parser import text_string_to_metric_families

    from webhooks_app.ops.metrics import exposition

    for family in text_string_to_metric_families(exposition("")[0].decode()):
        labels = [f"{name}={value}" for sample in family.samples for name, value in sample.labels.items()]
        yield family.name, [family.type, *labels]


# `metrics` comes before the kinds that send events, because labels depend on the stored data.
_DECLARED = (python, settings, commands, tasks, urls, openapi, metrics, imports)
KINDS = {kind.__name__: kind for kind in (*_DECLARED, signals, exports, filters)}


def _format(items: Items) -> str:
    """Write one name per line, so that the files can be searched and compared."""
    return ",".join(
        f"\n  {json.dumps(name)}: {json.dumps(sorted(set(facts)))}" for name, facts in sorted(items)
    )


if __name__ == "__main__":
    django.setup()
    call_command("migrate", verbosity=0)
    print("{" + ",".join(f'\n"{name}": {{{_format(kind())}\n}}' for name, kind in KINDS.items()) + "\n}")
