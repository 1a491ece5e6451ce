"""Push notifications of A2A 1.0: a client's configuration for a task is a webhook that gets its events.

An agent written in Django gives `answer` the requests of the protocol that are about them, and tells `notify`
of each update of a task.
"""

from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, Final, TypeAlias
from uuid import uuid4

from django.db.models import Exists, OuterRef, Q, QuerySet

from .. import conf
from ..actions.access.actor import Actor
from ..actions.endpoints.fields import MAX_ID, Faults, text
from ..actions.endpoints.register import register_endpoint
from ..actions.endpoints.update import EXPIRED, update_endpoint
from ..core.matching import FIFO
from ..core.states import PENDING
from ..db import transactions
from ..destinations.config import load_configs
from ..events import EventRef, emit
from ..exceptions import ActionError, InvalidEvent, InvalidRequest, NotFound
from ..models import Delivery, Endpoint
from .webhooks import delete_all, found_or_made, webhooks_of

__all__ = ["METHODS", "answer", "create", "delete", "get", "list_all", "notify"]

Json: TypeAlias = Mapping[str, Any]

UPDATED: Final = "a2a.task.updated"
ENDED: Final = "a2a.task.ended"
EVENTS: Final = ["a2a.task.*"]
# Section 4.1.3: a task in one of these states never leaves it.
FINAL: Final = frozenset(f"TASK_STATE_{state}" for state in ("COMPLETED", "FAILED", "CANCELED", "REJECTED"))
MEMBERS: Final = ("task", "message", "statusUpdate", "artifactUpdate")
PARTS: Final = ("scheme", "credentials")
SENT_BACK: Final = "X-A2A-Notification-Token"
# Of a configuration whose task never ends.
LIFETIME: Final = timedelta(days=30)


def notify(
    update: Json, *, tenant: Any = None, environment: str = "live", using: str | None = None
) -> EventRef:
    """Record an update of a task, for whoever has a configuration for that task.

    Call it in the transaction that changes the task. Updates of one task arrive in the order of these.

    Args:
        update: a `StreamResponse` as JSON: an object whose only member is `task`, `message`, `statusUpdate`
            or `artifactUpdate`.
        tenant: whose task it is; the others are as for `emit`.

    Raises:
        InvalidEvent: it is none, or names no task.
        OutboxError: as `emit`.
    """
    name, body = next(iter(update.items()), ("", None)) if len(update) == 1 else ("", None)
    if name not in MEMBERS or not isinstance(body, Mapping):
        raise InvalidEvent("update", f"must be an object with one member, of {', '.join(MEMBERS)}")
    task_id = body.get("id" if name == "task" else "taskId")
    if not task_id:
        raise InvalidEvent("update", "names no task")
    return emit(
        ENDED if (body.get("status") or {}).get("state") in FINAL else UPDATED,
        update,
        tenant=tenant,
        identity=task_id,
        owner=("a2a_task", task_id),
        environment=environment,
        using=using,
    )


def create(actor: Actor, params: Json, *, lifetime: timedelta = LIFETIME) -> dict[str, Any]:
    """Answer `CreateTaskPushNotificationConfig`.

    A configuration with the same id is replaced. It gets what is recorded from then on, and lasts until it is
    deleted, its task has ended, or `lifetime` is over.

    Raises:
        InvalidRequest: naming every member that is refused, such as a URL that is not public.
        ActionError: as `register_endpoint`; `push_notification_not_supported` while URL_PROOF is on, for the
            protocol has no proof.
    """
    if conf.current().URL_PROOF != "none":
        raise ActionError("push notifications are not supported", code="push_notification_not_supported")
    task_id, config_id = _ids({**params, "id": params.get("id") or str(uuid4())}, "taskId", "id")
    headers = _headers(params)
    changes = {
        "url": params.get("url"),
        "headers": list(headers.values()),
        "expires_at": transactions.db_now(conf.current().DATABASE) + lifetime,
    }
    _forget_ended(actor)
    named = _of_task(actor, task_id).filter(description=_name(task_id, config_id))
    delete_all(actor, named.filter(state__enabled=False))
    try:
        endpoint, is_new = found_or_made(actor, named, lambda: _register(actor, task_id, config_id, changes))
        if not is_new:
            endpoint = update_endpoint(actor, endpoint, {**changes, "retarget_pending": True})
    except InvalidRequest as error:
        raise InvalidRequest([(_member(path, list(headers)), told) for path, told in error.errors]) from None
    return _shown([endpoint])[0]


def get(actor: Actor, params: Json) -> dict[str, Any]:
    """Answer `GetTaskPushNotificationConfig`, without token and credentials. Raises NotFound."""
    task_id, config_id = _ids(params, "taskId", "id")
    found = _of_task(actor, task_id).filter(description=_name(task_id, config_id)).first()
    if found is None:
        raise NotFound("the task has no such push notification configuration", code="task_not_found")
    return _shown([found])[0]


def list_all(actor: Actor, params: Json) -> dict[str, Any]:
    """Answer `ListTaskPushNotificationConfigs`, always in one page."""
    (task_id,) = _ids(params, "taskId")
    return {"configs": _shown(_of_task(actor, task_id))}


def delete(actor: Actor, params: Json) -> None:
    """Answer `DeleteTaskPushNotificationConfig`; it is no error if there is none."""
    task_id, config_id = _ids(params, "taskId", "id")
    delete_all(actor, _of_task(actor, task_id).filter(description=_name(task_id, config_id)))


METHODS: Final[Mapping[str, Callable[[Actor, Json], dict[str, Any] | None]]] = {
    "CreateTaskPushNotificationConfig": create,
    "GetTaskPushNotificationConfig": get,
    "ListTaskPushNotificationConfigs": list_all,
    "DeleteTaskPushNotificationConfig": delete,
}
# Section 5.4. What the protocol has no code for is an error of the server, as in JSON-RPC itself.
CODES: Final = {"task_not_found": -32001, "push_notification_not_supported": -32003}
SERVER_ERROR: Final = -32000
TYPES: Final = "type.googleapis.com/google.rpc"


def answer(actor: Actor, request: Json, has_task: Callable[[str], bool]) -> dict[str, Any]:
    """Answer a JSON-RPC request whose method is one of METHODS; never raises what is the caller's fault.

    `has_task` says whether there is a task with an id that the actor may know of.
    """
    reply = {"jsonrpc": "2.0", "id": request.get("id")}
    params = request.get("params")
    try:
        if not isinstance(params, Mapping):
            raise InvalidRequest([("params", "must be an object")])
        if not has_task(*_ids(params, "taskId")):
            raise NotFound("there is no such task", code="task_not_found")
        return {**reply, "result": METHODS[request["method"]](actor, params)}
    except InvalidRequest as error:
        faults = [{"field": path, "description": told} for path, told in error.errors]
        data = {"@type": f"{TYPES}.BadRequest", "fieldViolations": faults}
        return {**reply, "error": {"code": -32602, "message": "Invalid parameters", "data": [data]}}
    except ActionError as error:
        domain = "a2a-protocol.org" if error.code in CODES else "webhooks_app"
        data = {"@type": f"{TYPES}.ErrorInfo", "reason": error.code.upper(), "domain": domain}
        code = CODES.get(error.code, SERVER_ERROR)
        return {**reply, "error": {"code": code, "message": error.told, "data": [data]}}


def _ids(params: Json, *names: str) -> list[str]:
    faults = Faults()
    found = [faults.check(partial(text, name, at_most=MAX_ID), params.get(name)) for name in names]
    faults.finish()
    return [each for each in found if each]


def _headers(params: Json) -> dict[str, dict[str, Any]]:
    """Return the secret headers of a configuration, by the members that they stand for."""
    found = {}
    if token := params.get("token"):
        found["token"] = {"name": SENT_BACK, "value": token, "secret": True}
    if given := params.get("authentication"):
        scheme, credentials = map(given.get, PARTS) if isinstance(given, Mapping) else ("", "")
        if not (isinstance(scheme, str) and isinstance(credentials, str) and scheme and credentials):
            raise InvalidRequest([("authentication", "must have a scheme and credentials")])
        value = f"{scheme} {credentials}"
        found["authentication"] = {"name": "Authorization", "value": value, "secret": True}
    return found


def _member(path: str, headers: list[str]) -> str:
    """Return the member of a configuration that a refused field of a webhook stands for."""
    name, _, place = path.partition("/")
    return headers[int(place.partition("/")[0])] if name == "headers" and place else name


def _register(actor: Actor, task_id: str, config_id: str, changes: Json) -> Endpoint:
    return register_endpoint(
        actor,
        events=EVENTS,
        identity_ids=[task_id],
        description=_name(task_id, config_id),
        format="a2a",
        ordering=FIFO,
        policy_overrides={"breaker": False},  # whose probes are no notifications
        **changes,
    ).endpoint


def _name(task_id: str, config_id: str) -> str:
    """Return the resource name of a configuration, by which it is found, and people know what it is."""
    return f"tasks/{task_id}/pushNotificationConfigs/{config_id}"


def _of_task(actor: Actor, task_id: str) -> QuerySet[Endpoint]:
    return webhooks_of(actor, _name(task_id, "")).filter(events=EVENTS, identity_ids=[task_id])


def _forget_ended(actor: Actor) -> None:
    """Delete the actor's configurations that have expired, and those that have been told of the end."""
    deliveries = Delivery.objects.filter(endpoint=OuterRef("pk"))
    is_told = Exists(deliveries.filter(event__type=ENDED)) & ~Exists(deliveries.filter(state=PENDING))
    configs = webhooks_of(actor, "tasks/").filter(events=EVENTS)
    delete_all(actor, configs.filter(Q(state__disabled_reason=EXPIRED) | is_told))


def _shown(endpoints: Iterable[Endpoint]) -> list[dict[str, Any]]:
    """Return configurations as their clients may read them: of the credentials the scheme alone."""
    rows = {each.pk: each for each in endpoints}
    configs, found = load_configs(conf.current().DATABASE, rows), []
    for key, endpoint in rows.items():
        task_id = (endpoint.identity_ids or [""])[0]
        config_id = endpoint.description.removeprefix(_name(task_id, ""))
        shown: dict[str, Any] = {"taskId": task_id, "id": config_id, "url": endpoint.url}
        credentials = dict(configs[key].headers).get("Authorization") if key in configs else None
        if credentials:
            shown["authentication"] = {"scheme": credentials.partition(" ")[0]}
        found.append(shown)
    return found
