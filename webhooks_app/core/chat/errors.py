"""The errors of Slack, Discord and Microsoft Teams. `docs/howto/chat.md` lists the sources.

Each table's keys are the service's error codes, then HTTP statuses for responses without a listed code, and
then the keys that `responses` derives itself.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Literal

from ..text.texts import Text, translatable
from .urls import ChatService


class Effect(enum.Enum):
    """What the app does after an error."""

    RETRY = enum.auto()
    FAIL_DELIVERY = enum.auto()
    # No message can be posted to this URL until a person changes something. The delivery fails, and the
    # endpoint is disabled if its policy has `gone_disables`.
    DISABLE_ENDPOINT = enum.auto()


@dataclass(frozen=True, slots=True)
class ChatError:
    """A kind of error. `cause` is the code of its explanation, and `message` has the parameter `service`."""

    cause: str
    effect: Effect
    fixed_by: Literal["receiver", "sender", "nobody"]
    message: Text
    fix: Text


_NEW_URL: Final = translatable("Create a new URL in the chat service, and enter it as the endpoint's URL.")
_OUR_FIX: Final = translatable("We need to fix this. No change to the receiver is required.")


def _describe_for_owner(cause: str, effect: Effect, message: Text, fix: Text) -> ChatError:
    return ChatError(cause, effect, "receiver", message, fix)


_DELETED: Final = _describe_for_owner(
    "chat_deleted",
    Effect.DISABLE_ENDPOINT,
    translatable("{service} reports that this URL was deleted or is not valid."),
    _NEW_URL,
)
_NO_WORKSPACE: Final = replace(
    _DELETED, message=translatable("{service} reports that the workspace or server no longer exists.")
)
_NO_CHANNEL: Final = replace(
    _DELETED, message=translatable("{service} reports that the channel no longer exists.")
)
_ARCHIVED: Final = _describe_for_owner(
    "chat_archived",
    Effect.DISABLE_ENDPOINT,
    translatable("{service} reports that the channel or thread is archived or locked."),
    translatable("Reopen it, or enter the URL of another channel."),
)
_PROHIBITED: Final = _describe_for_owner(
    "chat_prohibited",
    Effect.DISABLE_ENDPOINT,
    translatable("{service} does not allow this URL to post to the channel."),
    translatable("Ask an administrator of the chat service to allow it, or use another channel."),
)
_RATE_LIMITED: Final = _describe_for_owner(
    "chat_rate_limited",
    Effect.RETRY,
    translatable("{service} is limiting the rate of messages to this channel."),
    translatable("Lower the endpoint's rate limit, or send fewer events to this channel."),
)
_WRONG_FORMAT: Final = _describe_for_owner(
    "chat_wrong_format",
    Effect.FAIL_DELIVERY,
    translatable("{service} does not accept the endpoint's payload format."),
    translatable("Select the format of the chat service, then recover the missed events."),
)
_UNKNOWN: Final = _describe_for_owner(
    "chat_unknown",
    Effect.RETRY,
    translatable("{service} returned an unknown error."),
    translatable("See the latest attempt for details."),
)
_INVALID: Final = ChatError(
    "chat_invalid",
    Effect.FAIL_DELIVERY,
    "sender",
    translatable("{service} rejected the message as invalid."),
    _OUR_FIX,
)
_TOO_LARGE: Final = replace(_INVALID, message=translatable("{service} rejected the message as too large."))
_SENDER_BLOCKED: Final = ChatError(
    "chat_sender_blocked",
    Effect.RETRY,
    "sender",
    translatable("{service} is limiting or blocking requests from our servers."),
    _OUR_FIX,
)
_UNAVAILABLE: Final = ChatError(
    "chat_unavailable",
    Effect.RETRY,
    "nobody",
    translatable("{service} is temporarily unavailable."),
    translatable("No action is required."),
)
_COMMON: Final = {"429": _RATE_LIMITED, "5xx": _UNAVAILABLE, "unknown": _UNKNOWN}

_SLACK: Final = {
    **dict.fromkeys(("no_service", "no_service_id", "no_active_hooks", "invalid_token"), _DELETED),
    **dict.fromkeys(("no_team", "team_disabled"), _NO_WORKSPACE),
    **dict.fromkeys(("channel_not_found", "user_not_found"), _NO_CHANNEL),
    "channel_is_archived": _ARCHIVED,
    **dict.fromkeys(("action_prohibited", "posting_to_general_channel_denied"), _PROHIBITED),
    **dict.fromkeys(("invalid_payload", "invalid_blocks", "no_text", "too_many_attachments"), _INVALID),
    **_COMMON,
    "wrong_format": _WRONG_FORMAT,
}

_DISCORD: Final = {
    "10003": _NO_CHANNEL,
    "10004": _NO_WORKSPACE,
    **dict.fromkeys(("10015", "50027"), _DELETED),
    **dict.fromkeys(("50001", "50013"), _PROHIBITED),
    **dict.fromkeys(("50083", "160005"), replace(_ARCHIVED, effect=Effect.RETRY)),
    **dict.fromkeys(
        ("40067", "220001", "220002", "220003", "220004"),
        _describe_for_owner(
            "chat_forum",
            Effect.FAIL_DELIVERY,
            translatable("{service} cannot create this post in a forum channel."),
            translatable("Add the thread_id of an existing post to the URL, or use a text channel."),
        ),
    ),
    **dict.fromkeys(
        ("200000", "200001", "240000"),
        _describe_for_owner(
            "chat_moderated",
            Effect.FAIL_DELIVERY,
            translatable("{service} blocked the content of the message."),
            translatable("Check the server's moderation rules, or send fewer fields."),
        ),
    ),
    "50041": _describe_for_owner(
        "chat_version",
        Effect.FAIL_DELIVERY,
        translatable("{service} does not support the API version in the URL."),
        _NEW_URL,
    ),
    **dict.fromkeys(("50006", "50035", "50109"), _INVALID),
    "40005": _TOO_LARGE,
    "40004": _UNAVAILABLE,
    "40333": _SENDER_BLOCKED,
    # Discord restricts IP addresses that keep calling a URL after these statuses, which affects all tenants.
    **dict.fromkeys(("401", "404"), _DELETED),
    **_COMMON,
    "global_limit": _SENDER_BLOCKED,
    "wrong_format": _WRONG_FORMAT,
}

_TEAMS_CONNECTOR: Final = {
    # The response does not distinguish an invalid card from a deleted channel.
    "400": _describe_for_owner(
        "chat_rejected",
        Effect.RETRY,
        translatable("{service} could not post the message."),
        translatable("Check that the channel still exists, or replace the connector with a workflow."),
    ),
    "403": replace(_PROHIBITED, effect=Effect.RETRY),
    **dict.fromkeys(("404", "410"), _DELETED),
    "413": _TOO_LARGE,
    **_COMMON,
    "wrong_format": _WRONG_FORMAT,
}

_TEAMS_WORKFLOW: Final = {
    "WorkflowNotFound": _DELETED,
    "WorkflowTriggerIsNotEnabled": _describe_for_owner(
        "chat_workflow_off",
        Effect.RETRY,
        translatable("{service} reports that the workflow is turned off or suspended."),
        translatable("Turn on the workflow."),
    ),
    "TriggerInputSchemaMismatch": _describe_for_owner(
        "chat_workflow_schema",
        Effect.FAIL_DELIVERY,
        translatable("{service} reports that the workflow expects a different request body."),
        translatable("Remove the schema from the workflow's trigger."),
    ),
    **dict.fromkeys(
        ("401", "403"),
        _describe_for_owner(
            "chat_workflow_access",
            Effect.RETRY,
            translatable("{service} denied access to the workflow."),
            translatable("Allow anyone to trigger the workflow, and enter its complete URL again."),
        ),
    ),
    "413": _TOO_LARGE,
    **_COMMON,
    "deleted": _DELETED,
}

TABLES: Final[Mapping[ChatService, Mapping[str, ChatError]]] = {
    ChatService.SLACK: _SLACK,
    ChatService.DISCORD: _DISCORD,
    ChatService.TEAMS_CONNECTOR: _TEAMS_CONNECTOR,
    ChatService.TEAMS_WORKFLOW: _TEAMS_WORKFLOW,
}


def format_detail(service: ChatService, key: str) -> str:
    """Return the attempt detail for a row of a service's table."""
    return f"{service}_{key}"


# Every row by its attempt detail, with the service's name in the message.
CHAT_ERRORS: Final[Mapping[str, ChatError]] = {
    format_detail(service, key): replace(error, message=error.message.with_params(service=service.label))
    for service, table in TABLES.items()
    for key, error in table.items()
}
