"""The allowed delivery state transitions, against which the documentation and the retry rules are tested."""

from collections.abc import Mapping

from webhooks_app.core.states import DELIVERED, FINAL_STATES, PENDING, State

# A pending delivery can move to any state. A finished one becomes pending after a replay, becomes delivered
# after a successful resend, and is unchanged after a failed resend.
ALLOWED_TRANSITIONS: Mapping[str, frozenset[State]] = {
    PENDING: frozenset(State),
    **{ended: frozenset({ended, PENDING, DELIVERED}) for ended in FINAL_STATES},
}
