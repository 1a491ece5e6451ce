"""The endpoints of the simulated installation, and the periods that apply to them."""

from dataclasses import dataclass
from datetime import timedelta

# Each step starts at a multiple of SLOT and takes about a minute at most. All other periods end in the middle
# of a slot, so nothing becomes due during a step.
SLOT = timedelta(minutes=13)
RETENTION = timedelta(days=3)
QUIET_PERIOD = 1.5 * SLOT
MAX_DEBOUNCE_WAIT = 3.5 * SLOT
RETRY_WAITS = (1.5 * SLOT, 20.5 * SLOT)

BROADCAST_TYPE = "terms.updated"
REMINDER_TYPE = "reminder.due"
ALL_TYPES = ("order.*", "account.*", "customer.*", REMINDER_TYPE, BROADCAST_TYPE)


@dataclass(frozen=True)
class Hook:
    """An endpoint. It belongs to the platform if it has no tenant."""

    name: str
    tenant: str | None
    types: tuple[str, ...] = ALL_TYPES
    ordering: str = "none"
    debounces: bool = False
    batches: bool = False
    is_pull: bool = False
    dead_letter_to: str | None = None
    is_reliable: bool = False  # Its receiver never fails, and it is never disabled.

    @property
    def url(self):
        return f"https://{self.name}.customer.com/in"

    def matches(self, event):
        has_type = any(event.type.startswith(pattern.removesuffix("*")) for pattern in self.types)
        return has_type and self.tenant in (None, event.tenant)


# Events are ordered only within one outbox, so each tenant uses one. Guests come and go, and take turns.
OUTBOX_BY_TENANT = {"acme": "default", "books": "second"}
HOOKS = (
    Hook("acme-letters", "acme", types=(), is_reliable=True, batches=True),
    Hook("acme-latest", "acme", debounces=True, batches=True),
    Hook("acme-fifo", "acme", ordering="fifo", dead_letter_to="acme-letters"),
    Hook("books-letters", "books", types=(), is_reliable=True, is_pull=True),
    Hook("books-latest", "books", ordering="subject", debounces=True, dead_letter_to="books-letters"),
    Hook("books-pull", "books", ordering="subject", is_pull=True),
    Hook("platform-accounts", None, types=("account.*", REMINDER_TYPE, BROADCAST_TYPE), debounces=True),
    Hook("platform-reminders", None, types=(REMINDER_TYPE,), is_reliable=True, batches=True),
)


def build_guest_hook(tenant):
    return Hook(f"{tenant}-pull", tenant, debounces=True, is_pull=True)
