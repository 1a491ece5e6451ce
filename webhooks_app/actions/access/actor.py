"""The caller on whose behalf an action runs, and permission checks.

An action is a function in `webhooks_app.actions`, and its caller is an actor. An actor's scope is the data
that it can access: that of a tenant (a customer), a partner (a reseller that manages tenants) or the platform
(the whole installation). An operator is an actor that runs the installation: a staff user, a management
command or the project's own code.
"""

from collections.abc import Collection, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Any, Final

from django.utils.functional import Promise

from ...core.ids import describe_ambiguous_id, stringify_id
from ...exceptions import InvalidActor, PermissionDenied
from ...scrubbing import protect_error_reports

EVENTS_WRITE = "events:write"
WEBHOOKS_READ = "webhooks:read"
WEBHOOKS_REPLAY = "webhooks:replay"
WEBHOOKS_SECRETS = "webhooks:secrets"
WEBHOOKS_MANAGE = "webhooks:manage"
PERMISSIONS = (EVENTS_WRITE, WEBHOOKS_READ, WEBHOOKS_REPLAY, WEBHOOKS_SECRETS, WEBHOOKS_MANAGE)
# An erasure also affects the platform's own endpoints, so no key gets this permission by default.
EVENTS_ERASE = "events:erase"
SCOPES = ("platform", "partner", "tenant")
ENVIRONMENTS = (None, "live", "test")
# The lengths of the corresponding audit log columns.
MAX_KIND_LENGTH, MAX_ID_LENGTH = 16, 128

# Maps a permission to the other permissions that include it.
_IMPLIED_BY: Final[Mapping[str, AbstractSet[str]]] = {
    WEBHOOKS_READ: {WEBHOOKS_REPLAY, WEBHOOKS_SECRETS, WEBHOOKS_MANAGE},
    WEBHOOKS_REPLAY: {WEBHOOKS_MANAGE},
    WEBHOOKS_SECRETS: {WEBHOOKS_MANAGE},
}
_OPERATOR_KINDS = frozenset({"staff", "command", "system"})


@dataclass(frozen=True, slots=True)
class Actor:
    """The caller of an action, with its scope and permissions.

    Attributes:
        kind: `key`, `staff`, `command`, `system` or a value from your ACTOR_RESOLVER. It is stored in the
            audit log and can have up to 16 characters.
        id: Identifies the caller within its kind. It is stored in the audit log and can have up to 128
            characters.
        scope: `platform`, `partner` or `tenant`. The platform sees all objects. A partner sees its own
            objects and those of its tenants. A tenant sees only its own objects.
        scope_id: The ID of the partner or tenant. None for the platform.
        environment: Restricts the actor to `live` or `test`. None allows both.
        permissions: Names such as `webhooks:manage`. Staff actors also have Django permissions, such as
            `webhooks_app.view_event`.
        request_id: The ID of the current request, for the audit log.
        account_name: The name of the tenant or partner, which the portal shows instead of `scope_id`.
    """

    kind: str
    id: str
    scope: str
    scope_id: str | None = None
    environment: str | None = None
    permissions: AbstractSet[str] = frozenset()
    request_id: str = ""
    account_name: str | Promise | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        """Raise InvalidActor for values that cannot be stored or that would grant unintended access."""
        object.__setattr__(self, "id", stringify_id(self.id))
        object.__setattr__(self, "scope_id", stringify_id(self.scope_id))
        _check_text("kind", self.kind, MAX_KIND_LENGTH)
        _check_text("id", self.id, MAX_ID_LENGTH)
        self._check_scope()
        if self.environment not in ENVIRONMENTS:
            raise InvalidActor(f"environment must be live, test or None, not {self.environment!r:.40}")
        # A single string is a likely mistake. It would be treated as a collection of characters.
        if not isinstance(self.permissions, AbstractSet) or not all(
            isinstance(each, str) for each in self.permissions
        ):
            raise InvalidActor("permissions must be a set of names")
        object.__setattr__(self, "permissions", frozenset(self.permissions))

    def _check_scope(self) -> None:
        if self.scope not in SCOPES:
            raise InvalidActor(f"scope must be one of {', '.join(SCOPES)}, not {self.scope!r:.40}")
        if self.scope != "platform":
            _check_text("scope_id of a tenant or partner", self.scope_id, MAX_ID_LENGTH)
        elif self.scope_id is not None:
            raise InvalidActor("scope_id must be None when the scope is platform")

    def may(self, permission: str) -> bool:
        """Return whether the actor has `permission`. `webhooks:manage` includes read, replay and secrets."""
        return not self.permissions.isdisjoint({permission, *_IMPLIED_BY.get(permission, ())})

    @property
    def is_operator(self) -> bool:
        """Whether this is a staff user, a command or the system, with platform scope."""
        return self.kind in _OPERATOR_KINDS and self.scope == "platform"


def operator(kind: str, actor_id: str, *, request_id: str = "") -> Actor:
    """Return an operator actor with platform scope and all permissions."""
    return Actor(kind, actor_id, "platform", permissions={*PERMISSIONS, EVENTS_ERASE}, request_id=request_id)


def _check_text(name: str, value: object, max_length: int) -> None:
    """Raise InvalidActor unless the value is a nonempty string that every database can store."""
    if problem := describe_ambiguous_id(value):
        raise InvalidActor(f"{name} {problem}")
    if not isinstance(value, str) or not 1 <= len(value) <= max_length:
        actual = f"{len(value)} characters" if isinstance(value, str) else f"a {type(value).__name__}"
        raise InvalidActor(f"{name} must be a string of 1 to {max_length} characters, not {actual}")
    if "\x00" in value or any("\ud800" <= character <= "\udfff" for character in value):
        raise InvalidActor(f"{name} must not contain NUL characters or unpaired surrogates")


def require(actor: Actor, permission: str) -> None:
    """Raise PermissionDenied unless the actor has `permission`."""
    protect_error_reports()
    if not actor.may(permission):
        raise PermissionDenied(
            f"this action requires the permission {permission}",
            required=[permission],
            fix=f"Use a key that has {permission}.",
        )


def require_operator(actor: Actor) -> None:
    """Raise PermissionDenied unless the actor is an operator.

    An API key is never an operator, so it cannot create keys or run maintenance.
    """
    if not actor.is_operator:
        raise PermissionDenied("only the operator may do this", fix="Use the admin or a management command.")


APP_LABEL: Final = "webhooks_app"
VIEW_EVENT: Final = "view_event"
DELETE_EVENT: Final = "delete_event"
CHANGE_JOB: Final = "change_job"
CHANGE_INBOUND: Final = "change_inboundevent"

VIEW_PERMISSIONS: Final = frozenset(
    {"view_attempt", "view_auditentry", "view_delivery", "view_endpoint", VIEW_EVENT, "view_job"}
)
# The Django permissions that correspond to each API permission.
_DJANGO_PERMISSIONS: Final[Mapping[str, Collection[str]]] = {
    EVENTS_WRITE: {"add_event"},
    EVENTS_ERASE: {DELETE_EVENT},
    WEBHOOKS_READ: VIEW_PERMISSIONS,
    WEBHOOKS_REPLAY: VIEW_PERMISSIONS | {"change_endpoint"},
    WEBHOOKS_SECRETS: VIEW_PERMISSIONS | {"change_endpoint"},
    WEBHOOKS_MANAGE: VIEW_PERMISSIONS | {"add_endpoint", "change_endpoint", "delete_endpoint"},
}
_STAFF_PERMISSIONS: Final = frozenset({CHANGE_JOB, CHANGE_INBOUND}).union(*_DJANGO_PERMISSIONS.values())


def staff_actor(user: Any, *, request_id: str = "") -> Actor:
    """Return an operator actor for a staff user, including the user's Django permissions."""
    granted = {f"{APP_LABEL}.{name}" for name in _STAFF_PERMISSIONS if _has_permission(user, name)}
    return Actor(
        "staff",
        str(user.pk),
        "platform",
        permissions={*PERMISSIONS, EVENTS_ERASE, *granted},
        request_id=request_id,
    )


def get_django_permissions(permission: str) -> Collection[str]:
    """Return the Django permissions that correspond to an API permission.

    A custom permission for a sensitive event type corresponds to `view_event`.
    """
    return _DJANGO_PERMISSIONS.get(permission, {VIEW_EVENT})


def find_missing_permissions(actor: Actor, names: Collection[str]) -> list[str]:
    """Return the Django permissions in `names` that a staff actor lacks.

    Django permissions apply only to staff actors, so the list is empty for any other kind of actor.
    """
    return (
        sorted({f"{APP_LABEL}.{name}" for name in names} - actor.permissions) if actor.kind == "staff" else []
    )


def may_read_query_strings(actor: Actor) -> bool:
    """Return whether the actor may see the query string of an endpoint's URL, which can hold a token."""
    return actor.may(WEBHOOKS_MANAGE) and not find_missing_permissions(actor, {"change_endpoint"})


def require_django_permissions(actor: Actor, names: Collection[str]) -> None:
    """Raise PermissionDenied if a staff actor lacks any of these Django permissions."""
    if missing := find_missing_permissions(actor, names):
        raise PermissionDenied(
            f"this action requires the Django permission {' and '.join(missing)}",
            required=missing,
            fix="Ask an administrator to grant you the missing permission.",
        )


def _has_permission(user: Any, name: str) -> bool:
    """Return whether the user has a Django permission. As in the admin, `change` includes `view`."""
    sufficient_names = {name, name.replace("view_", "change_", 1)}
    return any(user.has_perm(f"{APP_LABEL}.{each}") for each in sufficient_names)
