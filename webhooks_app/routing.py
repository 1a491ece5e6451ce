"""Reverse the app's URL names, whichever namespaces the project includes them under."""

from collections.abc import Sequence
from functools import lru_cache
from itertools import takewhile
from typing import Any

from django.http import HttpRequest
from django.urls import URLResolver, get_resolver, get_urlconf, reverse


def reverse_url(name: str, args: Sequence[Any] = (), *, request: HttpRequest | None = None) -> str:
    """Return the path for a name such as ``webhooks_portal:webhook``.

    Django's ``reverse()`` only finds an application namespace at the top level of the URLconf. This function
    also finds it inside the project's own namespaces. If the project includes the same URLs more than once,
    the instance that shares the most namespaces with ``request`` is used.

    Raise NoReverseMatch if the project does not include the URL.
    """
    app_name, _, url_name = name.rpartition(":")
    match = getattr(request, "resolver_match", None)
    request_namespaces = match.namespaces if match else ()

    def rank_instance(namespaces: tuple[str, ...]) -> tuple[int, int, bool]:
        """Prefer the most namespaces shared with the request, then the least nesting, then the default."""
        shared = takewhile(lambda pair: pair[0] == pair[1], zip(namespaces, request_namespaces, strict=False))
        return len(list(shared)), -len(namespaces), namespaces[-1] == app_name

    instances = _find_instances(get_resolver(get_urlconf()), app_name)
    if instances:
        name = ":".join((*max(instances, key=rank_instance), url_name))
    return reverse(name, args=args)


@lru_cache(maxsize=256)
def _find_instances(resolver: URLResolver, app_name: str) -> tuple[tuple[str, ...], ...]:
    """Return the chain of instance namespaces that leads to each instance of an application namespace."""
    found: list[tuple[str, ...]] = []
    for namespace, (_, child) in resolver.namespace_dict.items():
        if child.app_name == app_name:
            found.append((namespace,))
        found.extend((namespace, *rest) for rest in _find_instances(child, app_name))
    return tuple(found)
