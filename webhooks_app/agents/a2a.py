"""Agent2Agent (A2A) 1.0 push notifications. Each push notification configuration is stored as an endpoint.

In your agent, pass the configuration requests to `answer()`, and call `notify()` for each task update.
"""

from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, Final
from uuid import uuid4

from django.db.models import Exists, OuterRef, Q, QuerySet

from .. import conf
from ..actions.access.actor import Actor, may_read_query_strings
from ..actions.endpoints.fields import MAX_ID_LENGTH, ErrorCollector, clean_text
from ..actions.endpoints.references import is_reference
from ..actions.endpoints.update import EXPIRED, update_endpoint
from ..core.http.queries import mask_query
from ..core.matching.subscriptions import FIFO
from ..core.states import PENDING
from ..db import transactions
from ..destinations.config import load_configs
from ..events import EventRef, emit
from ..exceptions import ActionError, InvalidEvent, InvalidRequest, NotFound
from ..models import Delivery, Endpoint
from ..scrubbing import protect_error_reports
from .webhooks import delete_endpoints, filter_by_description, get_or_create_endpoint, register_own_endpoint

__all__ = ["METHODS", "answer", "create", "delete", "get", "list_all", "notify"]

type Json = Mapping[str, Any]

UPDATED_EVENT_TYPE: Final = "a2a.task.updated"
# The final update has its own type, so that the stored deliveries show which tasks have finished.
ENDED_EVENT_TYPE: Final = "a2a.task.ended"
EVENTS: Final = ["a2a.task.*"]
# The terminal task states (section 4.1.3).
FINAL_TASK_STATES: Final = frozenset(
    f"TASK_STATE_{state}" for state in ("COMPLETED", "FAILED", "CANCELED", "REJECTED")
)
UPDATE_FIELDS: Final = ("task", "message", "statusUpdate", "artifactUpdate")
AUTHENTICATION_FIELDS: Final = ("scheme", "credentials")
# The specification names no header for the client's token. This is the one that the official SDK uses.
NOTIFICATION_HEADER: Final = "X-A2A-Notification-Token"
# A configuration expires after this time even if its task has not finished.
DEFAULT_LIFETIME: Final = timedelta(days=30)


def notify(
    update: Json, *, tenant: Any = None, environment: str = "live", using: str | None = None
) -> EventRef:
    """Emit a task update to the clients that have a configuration for the task.

    Call this in the transaction that changes the task. Updates to one task are delivered in the order of
    their transactions.

    Args:
        update: A `StreamResponse` object with exactly one of the fields `task`, `message`, `statusUpdate` and
            `artifactUpdate`.
        tenant: The task's tenant. This and the remaining arguments are passed to `emit()`.

    Raises:
        InvalidEvent: The update is not a valid `StreamResponse` or has no task ID.
        EventTooLarge: The update is larger than MAX_BODY_BYTES.
        OutboxError: See `emit()`.
    """
    field_name, body = next(iter(update.items()), ("", None)) if len(update) == 1 else ("", None)
    if field_name not in UPDATE_FIELDS or not isinstance(body, Mapping):
        raise InvalidEvent(
            "update", f"must be an object with exactly one of the fields {', '.join(UPDATE_FIELDS)}"
        )
    task_id = body.get("id" if field_name == "task" else "taskId")
    if not task_id:
        raise InvalidEvent("update", "must contain a task ID")
    return emit(
        ENDED_EVENT_TYPE
        if (body.get("status") or {}).get("state") in FINAL_TASK_STATES
        else UPDATED_EVENT_TYPE,
        update,
        tenant=tenant,
        identity=task_id,
        owner=("a2a_task", task_id),
        environment=environment,
        using=using,
    )


def create(actor: Actor, params: Json, *, lifetime: timedelta = DEFAULT_LIFETIME) -> dict[str, Any]:
    """Handle `CreateTaskPushNotificationConfig`, replacing any configuration with the same ID.

    The configuration receives subsequent updates until it is deleted, its task finishes or `lifetime`
    elapses.

    Raises:
        InvalidRequest: The error lists every invalid field, such as a URL that is not public.
        ActionError: See `register_endpoint()`. The code is `push_notification_not_supported` if URL_PROOF is
            enabled, because A2A has no URL verification.
    """
    protect_error_reports()
    if conf.current().URL_PROOF != "none":
        raise ActionError("push notifications are not supported", code="push_notification_not_supported")
    task_id, config_id = _validate_ids({**params, "id": params.get("id") or str(uuid4())}, "taskId", "id")
    headers = _build_headers(params)
    changes = {
        "url": params.get("url"),
        "headers": list(headers.values()),
        "expires_at": transactions.db_now() + lifetime,
    }
    _delete_finished(actor)
    matching = _filter_by_task(actor, task_id).filter(description=_build_resource_name(task_id, config_id))
    delete_endpoints(actor, matching.filter(state__enabled=False))
    try:
        endpoint, is_new = get_or_create_endpoint(
            actor, matching, lambda: _register_config(actor, task_id, config_id, changes)
        )
        if not is_new:
            endpoint = update_endpoint(actor, endpoint, {**changes, "retarget_pending": True}).endpoint
    except InvalidRequest as error:
        raise InvalidRequest(
            [(_get_a2a_field(path, list(headers)), message) for path, message in error.errors]
        ) from None
    return _serialize_configs(actor, [endpoint])[0]


def get(actor: Actor, params: Json) -> dict[str, Any]:
    """Handle `GetTaskPushNotificationConfig`, omitting the token and the credentials. Raises NotFound."""
    protect_error_reports()
    task_id, config_id = _validate_ids(params, "taskId", "id")
    endpoint = (
        _filter_by_task(actor, task_id).filter(description=_build_resource_name(task_id, config_id)).first()
    )
    if endpoint is None:
        raise NotFound("the task has no such push notification configuration", code="task_not_found")
    return _serialize_configs(actor, [endpoint])[0]


def list_all(actor: Actor, params: Json) -> dict[str, Any]:
    """Handle `ListTaskPushNotificationConfigs`. The result is not paginated."""
    protect_error_reports()
    (task_id,) = _validate_ids(params, "taskId")
    return {"configs": _serialize_configs(actor, _filter_by_task(actor, task_id))}


def delete(actor: Actor, params: Json) -> None:
    """Handle `DeleteTaskPushNotificationConfig`. A missing configuration is not an error."""
    protect_error_reports()
    task_id, config_id = _validate_ids(params, "taskId", "id")
    delete_endpoints(
        actor, _filter_by_task(actor, task_id).filter(description=_build_resource_name(task_id, config_id))
    )


METHODS: Final[Mapping[str, Callable[[Actor, Json], dict[str, Any] | None]]] = {
    "CreateTaskPushNotificationConfig": create,
    "GetTaskPushNotificationConfig": get,
    "ListTaskPushNotificationConfigs": list_all,
    "DeleteTaskPushNotificationConfig": delete,
}
# The A2A error codes (section 5.4). Other errors use the generic JSON-RPC server error.
RPC_ERROR_CODES: Final = {"task_not_found": -32001, "push_notification_not_supported": -32003}
SERVER_ERROR: Final = -32000
ERROR_TYPE_PREFIX: Final = "type.googleapis.com/google.rpc"


def answer(actor: Actor, request: Json, has_task: Callable[[str], bool]) -> dict[str, Any]:
    """Return the response to a JSON-RPC request for one of METHODS. Client errors become error responses.

    `has_task` is your function. It receives a task ID, and returns whether that task exists and is visible to
    the actor.
    """
    protect_error_reports()
    response = {"jsonrpc": "2.0", "id": request.get("id")}
    params = request.get("params")
    try:
        if not isinstance(params, Mapping):
            raise InvalidRequest([("params", "must be an object")])
        if not has_task(*_validate_ids(params, "taskId")):
            raise NotFound("task not found", code="task_not_found")
        return {**response, "result": METHODS[request["method"]](actor, params)}
    except InvalidRequest as error:
        violations = [{"field": path, "description": message} for path, message in error.errors]
        data = {"@type": f"{ERROR_TYPE_PREFIX}.BadRequest", "fieldViolations": violations}
        return {**response, "error": {"code": -32602, "message": "Invalid parameters", "data": [data]}}
    except ActionError as error:
        domain = "a2a-protocol.org" if error.code in RPC_ERROR_CODES else "webhooks_app"
        data = {"@type": f"{ERROR_TYPE_PREFIX}.ErrorInfo", "reason": error.code.upper(), "domain": domain}
        code = RPC_ERROR_CODES.get(error.code, SERVER_ERROR)
        return {**response, "error": {"code": code, "message": error.full_message, "data": [data]}}


def _validate_ids(params: Json, *names: str) -> list[str]:
    errors = ErrorCollector()
    ids = [errors.check(partial(clean_text, name, at_most=MAX_ID_LENGTH), params.get(name)) for name in names]
    errors.raise_if_any()
    return [value for value in ids if value]


def _build_headers(params: Json) -> dict[str, dict[str, Any]]:
    """Return a configuration's secret headers, keyed by the A2A field that each comes from."""
    headers = {}
    if token := params.get("token"):
        headers["token"] = {"name": NOTIFICATION_HEADER, "value": token, "secret": True}
    if authentication := params.get("authentication"):
        scheme, credentials = (
            map(authentication.get, AUTHENTICATION_FIELDS)
            if isinstance(authentication, Mapping)
            else ("", "")
        )
        if not (isinstance(scheme, str) and scheme):
            raise InvalidRequest([("authentication", "must have a scheme")])
        if not isinstance(credentials, str | None):
            raise InvalidRequest([("authentication", "credentials must be a string")])
        # Credentials are optional. Without them, there is no Authorization header to send.
        if credentials:
            value = f"{scheme} {credentials}"
            headers["authentication"] = {"name": "Authorization", "value": value, "secret": True}
    for name, header in headers.items():
        # A client must not be able to send its tenant's stored secrets to its own URL.
        if is_reference(header["value"]):
            raise InvalidRequest([(name, "cannot be a secret reference")])
    return headers


def _get_a2a_field(path: str, header_fields: list[str]) -> str:
    """Convert the field path of an endpoint validation error to an A2A field name.

    `header_fields` names the A2A field from which each of the endpoint's headers was built.
    """
    name, _, subpath = path.partition("/")
    return header_fields[int(subpath.partition("/")[0])] if name == "headers" and subpath else name


def _register_config(actor: Actor, task_id: str, config_id: str, changes: Json) -> Endpoint:
    return register_own_endpoint(
        actor,
        {
            "events": EVENTS,
            "identity_ids": [task_id],
            "description": _build_resource_name(task_id, config_id),
            "format": "a2a",
            "ordering": FIFO,
            "policy_overrides": {"breaker": False},  # Circuit breaker probes are not valid A2A notifications.
            **changes,
        },
    )


def _build_resource_name(task_id: str, config_id: str) -> str:
    """Return a configuration's resource name, which is stored as the endpoint's description."""
    return f"tasks/{task_id}/pushNotificationConfigs/{config_id}"


def _filter_by_task(actor: Actor, task_id: str) -> QuerySet[Endpoint]:
    return filter_by_description(actor, _build_resource_name(task_id, "")).filter(
        events=EVENTS, identity_ids=[task_id]
    )


def _delete_finished(actor: Actor) -> None:
    """Delete the actor's configurations that have expired or have finished sending their final update."""
    deliveries = Delivery.objects.filter(endpoint=OuterRef("pk"))
    is_finished = Exists(deliveries.filter(event__type=ENDED_EVENT_TYPE)) & ~Exists(
        deliveries.filter(state=PENDING)
    )
    configs = filter_by_description(actor, "tasks/").filter(events=EVENTS)
    delete_endpoints(actor, configs.filter(Q(state__disabled_reason=EXPIRED) | is_finished))


def _serialize_configs(actor: Actor, endpoints: Iterable[Endpoint]) -> list[dict[str, Any]]:
    """Serialize configurations for clients.

    The authentication scheme is included, but not the credentials.
    """
    rows = {endpoint.pk: endpoint for endpoint in endpoints}
    configs, result = load_configs(conf.current().DATABASE, rows), []
    for pk, endpoint in rows.items():
        task_id = (endpoint.identity_ids or [""])[0]
        config_id = endpoint.description.removeprefix(_build_resource_name(task_id, ""))
        url = endpoint.url if may_read_query_strings(actor) else mask_query(endpoint.url)
        item: dict[str, Any] = {"taskId": task_id, "id": config_id, "url": url}
        credentials = dict(configs[pk].headers).get("Authorization") if pk in configs else None
        if credentials:
            item["authentication"] = {"scheme": credentials.partition(" ")[0]}
        result.append(item)
    return result
