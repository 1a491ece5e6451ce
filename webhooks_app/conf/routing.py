"""Route and reverse the app's URLs, under whichever prefix and namespaces the project includes them.

A prefix can have arguments, as in `orgs/<slug:org>/webhooks/`. A page links to the other pages of its own
prefix. Code that has no such request gets the arguments from the function that URL_ARGUMENTS names.

Django's `reverse()` fails if a prefix and a route have an argument of the same name, so the two parts of a
path are built separately.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import lru_cache, wraps
from itertools import takewhile
from typing import Any, Final, NamedTuple

from django.core.exceptions import ObjectDoesNotExist
from django.http import HttpRequest, HttpResponseBase
from django.urls import (
    NoReverseMatch,
    URLPattern,
    URLResolver,
    get_resolver,
    get_script_prefix,
    get_urlconf,
    path,
    reverse,
)
from django.utils.encoding import escape_uri_path
from django.utils.http import escape_leading_slashes
from django.utils.module_loading import import_string
from django.utils.translation import get_language, override

from ..exceptions import ConfigurationError
from . import current

View = Callable[..., HttpResponseBase]
Arguments = Mapping[str, Any]

API: Final = "webhooks_app"
PORTAL: Final = "webhooks_portal"
# For each application namespace, the name of a route that has no arguments of its own.
_PLAIN_ROUTES: Final = {API: "docs", PORTAL: "webhooks"}


class _Prefix(NamedTuple):
    """The start of a request's path, which precedes one of the app's routes."""

    resolver: URLResolver
    path: str
    arguments: Arguments


class _Instance(NamedTuple):
    """One inclusion of the API or the portal, with the names of its prefix's arguments."""

    resolver: URLResolver
    namespaces: tuple[str, ...]
    argument_names: frozenset[str]


def route(pattern: str, view: View, name: str) -> URLPattern:
    """Return a pattern like Django's `path()`, whose view receives only the pattern's own arguments."""
    return path(pattern, pass_own_arguments(view, re.findall(r"(\w+)>", pattern)), name=name)


def pass_own_arguments(view: View, names: Sequence[str] = ()) -> View:
    """Wrap a view so that it receives only these arguments, and not those of the project's prefix.

    The project reads its arguments from `request.resolver_match.kwargs`, where they replace any of the view's
    that have the same name.
    """

    @wraps(view)
    def wrapper(request: HttpRequest, /, **kwargs: Any) -> HttpResponseBase:
        if request.resolver_match and (prefix := _match_prefix(request)):
            request.resolver_match.kwargs = {**request.resolver_match.kwargs, **prefix.arguments}
            request.webhooks_prefix = prefix  # type: ignore[attr-defined]
        return view(request, **{name: kwargs[name] for name in names})

    return wrapper


def _match_prefix(request: HttpRequest) -> _Prefix | None:
    """Match the path again, because Django has merged the arguments of the prefix and the route."""
    tried = getattr(request.resolver_match, "tried", None)
    if not tried:
        return None
    remainder = request.path_info.removeprefix("/")
    arguments: dict[str, Any] = {}
    # The last entry is the successful one: a resolver for each `include()`, and then the route.
    for resolver in tried[-1][:-1]:
        match = resolver.pattern.match(remainder)
        if match is None:  # Middleware has changed the path or the language since Django resolved it.
            return None
        remainder, _, captured = match
        arguments |= captured
        if resolver.app_name in _PLAIN_ROUTES:
            start = get_script_prefix() + request.path_info.removeprefix("/").removesuffix(remainder)
            return _Prefix(resolver, escape_leading_slashes(escape_uri_path(start)), arguments)
    return None


def _get_prefix(request: HttpRequest | None) -> _Prefix | None:
    return getattr(request, "webhooks_prefix", None)


def get_url_arguments(request: HttpRequest | None) -> Arguments:
    """Return the arguments that the project's own patterns have captured from the request's path."""
    if prefix := _get_prefix(request):
        return prefix.arguments
    match = getattr(request, "resolver_match", None)
    return match.kwargs if match else {}


def use_url_language(request: HttpRequest) -> AbstractContextManager[None]:
    """Activate the language that `LocaleMiddleware` chose, which `i18n_patterns()` writes into URLs.

    The portal's content can be in another language, for which the site may have no URLs.
    """
    return override(getattr(request, "LANGUAGE_CODE", get_language()))


def reverse_url(
    name: str,
    args: Sequence[Any] = (),
    *,
    request: HttpRequest | None = None,
    arguments: Arguments | None = None,
) -> str:
    """Return the path for a name such as ``webhooks_portal:webhook``.

    Django's ``reverse()`` only finds an application namespace at the top level of the URLconf. This function
    also finds it inside the project's own namespaces. If the project includes the same URLs more than once,
    the instance that shares the most namespaces with ``request`` is used.

    ``args`` are for the app's route. ``arguments`` are for the prefix, and default to those of ``request``.

    Raise NoReverseMatch if the project does not include the URL, or if the arguments do not fit its prefix.
    """
    app_name, _, url_name = name.rpartition(":")
    prefix = _get_prefix(request)
    if arguments is None and prefix and prefix.resolver.app_name == app_name:
        return prefix.path + prefix.resolver.reverse(url_name, *args)
    if arguments is None:
        arguments = get_url_arguments(request)
    match = getattr(request, "resolver_match", None)
    request_namespaces = match.namespaces if match else ()

    def rank_instance(instance: _Instance) -> tuple[int, int, int, bool]:
        """Prefer shared namespaces, then the use of the arguments, then less nesting, then the default."""
        namespaces = instance.namespaces
        shared = takewhile(lambda pair: pair[0] == pair[1], zip(namespaces, request_namespaces, strict=False))
        used_names = instance.argument_names & arguments.keys()
        return len(list(shared)), len(used_names), -len(namespaces), namespaces[-1] == app_name

    failure = NoReverseMatch(f"{app_name} is not in the URLconf")
    instances = _find_instances(get_resolver(get_urlconf()), app_name)
    for instance in sorted(instances, key=rank_instance, reverse=True):
        try:
            return _reverse_in(instance, url_name, args, arguments)
        except NoReverseMatch as error:
            failure = error
    raise failure


def _reverse_in(instance: _Instance, url_name: str, args: Sequence[Any], arguments: Arguments) -> str:
    namespace = ":".join(instance.namespaces)
    if not instance.argument_names:
        return reverse(f"{namespace}:{url_name}", args=args)
    plain_route = _PLAIN_ROUTES[str(instance.resolver.app_name)]
    kwargs = {name: arguments[name] for name in instance.argument_names if name in arguments}
    plain_path = reverse(f"{namespace}:{plain_route}", kwargs=kwargs)
    start = plain_path.removesuffix(instance.resolver.reverse(plain_route))
    return start + instance.resolver.reverse(url_name, *args)


@lru_cache(maxsize=256)
def _find_instances(resolver: URLResolver, app_name: str) -> tuple[_Instance, ...]:
    """Return each instance of an application namespace below a resolver."""
    found: list[_Instance] = []
    for namespace, (regex, child) in resolver.namespace_dict.items():
        names = frozenset(find_argument_names(regex))
        if child.app_name == app_name:
            found.append(_Instance(child, (namespace,), names))
        found.extend(
            _Instance(inner.resolver, (namespace, *inner.namespaces), names | inner.argument_names)
            for inner in _find_instances(child, app_name)
        )
    return tuple(found)


def find_argument_names(regex: str) -> list[str]:
    """Return the names of a regular expression's groups. Unlike `re.compile()`, accept duplicates."""
    return re.findall(r"\(\?P<(\w+)>", regex)


def is_included(app_name: str) -> bool:
    """Return whether the project's URLconf includes the API or the portal."""
    return bool(_find_instances(get_resolver(get_urlconf()), app_name))


def find_portal_arguments() -> set[str]:
    """Return the names of the arguments in all of the portal's prefixes."""
    instances = _find_instances(get_resolver(get_urlconf()), PORTAL)
    return {name for instance in instances for name in instance.argument_names}


def load_url_arguments(scope: str, scope_id: str | None) -> Arguments | None:
    """Return what the URL_ARGUMENTS function returns for a tenant or partner, or {} if there is no function.

    None means that the account has no URL. Raise ConfigurationError for an invalid result.
    """
    dotted_path = current().URL_ARGUMENTS
    if dotted_path is None or scope_id is None:
        return {}
    tenant_id = scope_id if scope == "tenant" else None
    partner_id = scope_id if scope == "partner" else None
    try:
        arguments = import_string(dotted_path)(tenant_id, partner_id)
    except ObjectDoesNotExist:
        return None
    if arguments is not None and not isinstance(arguments, Mapping):
        raise ConfigurationError(
            f'WEBHOOKS["URL_ARGUMENTS"] returned a {type(arguments).__name__}; it must return a dict or None'
        )
    return arguments


def find_portal_path(scope: str, scope_id: str | None, request: HttpRequest | None = None) -> str | None:
    """Return the path of an account's portal, or None if the account or the project has no portal.

    The arguments never come from `request`, whose URL can belong to another account.

    Raise ConfigurationError if URL_ARGUMENTS does not supply the arguments that the portal's prefix needs.
    """
    if not is_included(PORTAL):
        return None
    arguments = load_url_arguments(scope, scope_id)
    try:
        return reverse_url(f"{PORTAL}:webhooks", request=request, arguments=arguments or {})
    except NoReverseMatch as error:
        if arguments is None:
            return None
        raise ConfigurationError(
            'WEBHOOKS["URL_ARGUMENTS"] must name a function that returns the arguments of the portal\'s URL. '
            f"{error}"
        ) from None


def is_foreign_prefix(request: HttpRequest, scope: str, scope_id: str | None) -> bool:
    """Return whether URL_ARGUMENTS gives the account other arguments than those in the request's prefix."""
    prefix = _get_prefix(request)
    if prefix is None or not prefix.arguments:
        return False
    return differs_from_prefix(request, load_url_arguments(scope, scope_id) or {})


def differs_from_prefix(request: HttpRequest, own_arguments: Arguments) -> bool:
    """Return whether the request's prefix has another value for one of these arguments."""
    prefix = _get_prefix(request)
    if prefix is None or not own_arguments:
        return False
    app_name = str(prefix.resolver.app_name)
    name = f"{app_name}:{_PLAIN_ROUTES[app_name]}"
    # Compare paths, because a converter can accept several types, such as a UUID and its text.
    try:
        own_path = reverse_url(name, request=request, arguments={**prefix.arguments, **own_arguments})
        return own_path != reverse_url(name, request=request, arguments=prefix.arguments)
    except NoReverseMatch:
        return True
