"""Models for deliveries, attempts, receipts and evidence.

The database records all work that remains to be done. Celery messages only prompt workers to check it.
"""

from django.db import models
from django.db.models import Q

from ..core.ids import delivery_id, format_id
from ..core.json import stored_json
from ..core.states import FAILED_STATES, UNDELIVERED_STATES, WITHDRAWAL_REASONS, State
from .compressed import HeadersField
from .endpoint import Endpoint
from .event import Event
from .tolerant_json import TolerantJsonModel

# An SQL assignment that copies the time at which a delivery failed to `previously_failed_at`, before
# `finished_at` is overwritten. Include it in every update that makes a delivery pending again or marks it as
# delivered.
KEEP_FAILURE_TIME = """
    previously_failed_at = COALESCE(
        previously_failed_at,
        CASE WHEN first_delivered_at IS NULL AND state <> 'cancelled' THEN finished_at END
    )
"""


class Delivery(models.Model):
    """One event to be sent to one endpoint.

    `due_at` is the time of the next attempt. Before a worker sends the delivery, it takes a lease: it sets
    `lease_token` and `lease_until`. If the worker stops, the lease expires and another worker takes over.

    An ordering group is a set of deliveries that must be sent one at a time, in order.
    """

    class Priority(models.IntegerChoices):
        # The first attempt for a new event.
        LIVE = 0
        RETRY = 1
        # Deliveries that were queued in bulk, such as by a recovery job.
        BULK = 2
        # Deliveries in an ordering group. Workers divide their capacity among the three priorities above by
        # weight, and select ordered deliveries with a separate query.
        ORDERED = 3
        # Deliveries that wait for their event's `deliver_at` or for debouncing. See
        # `pipeline.delays.waiting`.
        DELAYED = 4

    id = models.BigAutoField(primary_key=True)
    # These two foreign keys have no database constraints, because checking constraints takes up to 45% of the
    # time needed to create deliveries. The indexes in Meta cover both columns. The references stay valid
    # because only code that holds the endpoint's lock writes these rows, and pruning deletes in dependency
    # order.
    endpoint = models.ForeignKey(
        Endpoint, on_delete=models.DO_NOTHING, db_constraint=False, db_index=False, related_name="deliveries"
    )
    event = models.ForeignKey(
        Event, on_delete=models.DO_NOTHING, db_constraint=False, db_index=False, related_name="deliveries"
    )
    state = models.CharField(
        max_length=16, default=State.PENDING, choices=[(s.value, s.value) for s in State]
    )
    priority = models.SmallIntegerField(default=Priority.LIVE, choices=Priority)
    due_at = models.DateTimeField(null=True)
    lease_token = models.UUIDField(null=True)
    lease_until = models.DateTimeField(null=True)
    # When a pull endpoint's consumer last pulled the delivery. None if that was not recorded.
    offered_at = models.DateTimeField(null=True)
    # After a timeout at a pull endpoint, half the number of deliveries that timed out together.
    max_offer_size = models.SmallIntegerField(null=True)
    attempts = models.PositiveIntegerField(default=0)
    # The index of the next delay in the policy's retry schedule.
    step = models.PositiveSmallIntegerField(default=0)
    # The number of times that a Retry-After header postponed the delivery without advancing `step`.
    deferrals = models.PositiveSmallIntegerField(default=0)
    # The number of consecutive leases that expired without a recorded result, such as after a worker crash.
    lapses = models.PositiveSmallIntegerField(default=0)
    # The order in which the deliveries of an ordering group are sent.
    position = models.BigIntegerField()
    # The key of the delivery's ordering group, or None if the delivery is unordered.
    lane = models.CharField(max_length=200, null=True)
    turn = models.IntegerField(
        null=True, help_text="Round-robin order between tenants at an endpoint that serves several."
    )
    occurred_at = models.DateTimeField()
    expires_at = models.DateTimeField(null=True)
    last_error = models.CharField(max_length=32, default="")
    dead_letter = models.TextField(
        null=True, help_text="For a dead letter, where and why the original delivery failed, as JSON."
    )
    # At an HTTP endpoint, this identifies the half of a failed batch that the delivery is retried with.
    batch = models.UUIDField(
        null=True, help_text="The lease that batched it for object storage. A batch is retried together."
    )
    # The end of the wait of a delayed or debounced delivery. Its latency is measured from this time.
    delayed_until = models.DateTimeField(null=True)
    # Identifies the event's tenant and subject at an endpoint that debounces.
    debounce_key = models.CharField(max_length=32, null=True)
    first_delivered_at = models.DateTimeField(null=True)
    created_at = models.DateTimeField()
    started_at = models.DateTimeField(
        null=True, help_text="Start of the retry schedule (emit or replay time). Null means created_at."
    )
    finished_at = models.DateTimeField(null=True)
    # When the delivery first finished without success. See KEEP_FAILURE_TIME.
    previously_failed_at = models.DateTimeField(
        null=True, help_text="When it failed permanently, set once it is replayed or resent successfully."
    )

    class Meta:
        verbose_name_plural = "deliveries"
        constraints = [
            models.UniqueConstraint(fields=["endpoint", "event"], name="webhooks_delivery_once"),
        ]
        indexes = [
            models.Index(
                fields=["endpoint", "priority", "due_at", "id"],
                name="webhooks_delivery_due",
                condition=Q(state="pending"),
            ),
            models.Index(
                fields=["endpoint", "lane", "position"],
                name="webhooks_delivery_lane",
                condition=Q(state="pending", lane__isnull=False),
            ),
            models.Index(
                fields=["endpoint", "priority", "turn", "due_at", "id"],
                name="webhooks_delivery_turn",
                condition=Q(state="pending", turn__isnull=False),
            ),
            models.Index(
                fields=["endpoint", "batch"],
                name="webhooks_delivery_batch",
                condition=Q(state="pending", batch__isnull=False),
            ),
            models.Index(
                fields=["endpoint", "debounce_key", "state", "finished_at", "id"],
                name="webhooks_delivery_debounce",
                condition=Q(debounce_key__isnull=False),
            ),
            # No index includes `lease_token` or `lease_until`. PostgreSQL can therefore store a lease without
            # updating any index (a heap-only tuple update).
            models.Index(fields=["event"], name="webhooks_delivery_event"),
            # A small partial index that finds failed deliveries among millions of successful ones.
            models.Index(
                fields=["endpoint", "event"],
                name="webhooks_delivery_dead",
                condition=Q(state__in=sorted(state.value for state in UNDELIVERED_STATES)),
            ),
            models.Index(
                fields=["first_delivered_at"],
                name="webhooks_delivery_recovered",
                condition=Q(previously_failed_at__isnull=False),
            ),
            # The deliveries that count as missed, so that dismissed and recovered ones need not be read.
            models.Index(
                fields=["endpoint", "finished_at", "occurred_at"],
                name="webhooks_delivery_missed",
                condition=Q(state__in=FAILED_STATES, first_delivered_at__isnull=True),
            ),
            # Failed deliveries of all endpoints, by time.
            models.Index(
                fields=["finished_at"],
                name="webhooks_delivery_lost",
                condition=Q(state__in=sorted(state.value for state in UNDELIVERED_STATES)),
            ),
        ]

    def __str__(self) -> str:
        return self.public_id

    @property
    def public_id(self) -> str:
        """The `dlv_` ID, derived from the primary key and the creation time, so that it needs no index."""
        return delivery_id(self.id, self.created_at)

    @property
    def is_delayed(self) -> bool:
        """Whether the delivery waits for its event's `deliver_at` or for debouncing."""
        return self.state == State.PENDING and self.priority == self.Priority.DELAYED

    @property
    def is_withdrawn(self) -> bool:
        """Whether the delivery was superseded or unsubscribed from, or its event was canceled or erased."""
        return self.state == State.CANCELLED and self.last_error in WITHDRAWAL_REASONS


# The columns that are the same in every new delivery, and their values, for INSERT statements.
INITIAL_COLUMNS = "state, attempts, step, deferrals, lapses, last_error, created_at"
INITIAL_VALUES = "'pending', 0, 0, 0, 0, '', %(now)s"
# The priorities as plain integers, which are faster to read and which every database driver accepts.
LIVE = int(Delivery.Priority.LIVE)
RETRY = int(Delivery.Priority.RETRY)
BULK = int(Delivery.Priority.BULK)
ORDERED = int(Delivery.Priority.ORDERED)
DELAYED = int(Delivery.Priority.DELAYED)
# The priorities of the deliveries that workers can claim.
QUEUED_PRIORITIES = [value for value in Delivery.Priority.values if value != DELAYED]


class Attempt(TolerantJsonModel):
    """A request to a receiver, and the response.

    `reply_headers` and `reply_body` hold the response. They are untrusted input, so always escape them for
    display.
    """

    normalizers = {"reply_headers": stored_json.read_pairs}

    class Trigger(models.TextChoices):
        SCHEDULE = "schedule"
        MANUAL = "manual"
        # A request that tests the receiver while the circuit breaker holds the other deliveries.
        PROBE = "probe"
        TEST = "test"
        # A test that is signed with a wrong key on purpose, to check that the receiver rejects it.
        FORGED = "forged"

    class Status(models.TextChoices):
        SUCCEEDED = "succeeded"
        AWAITING_RECEIPT = "awaiting_receipt"
        # The attempt failed, but the failure did not end the delivery.
        FAILED = "failed"
        # The attempt failed, and the delivery finished without success.
        DEAD = "dead"

    id = models.UUIDField(primary_key=True)
    delivery = models.ForeignKey(
        Delivery,
        null=True,
        on_delete=models.DO_NOTHING,
        db_constraint=False,
        db_index=False,
        related_name="attempt_rows",
    )
    endpoint = models.ForeignKey(
        Endpoint, on_delete=models.DO_NOTHING, db_constraint=False, db_index=False, related_name="attempts"
    )
    event_id = models.CharField(max_length=64)
    event_type = models.CharField(max_length=128)
    number = models.PositiveIntegerField()
    trigger = models.CharField(max_length=8, choices=Trigger)
    status = models.CharField(max_length=16, choices=Status)
    # `error` is a code from `core.states.ERRORS`, or empty. `detail` is a more specific code, such as
    # `dns_timeout`.
    error = models.CharField(max_length=32, default="")
    detail = models.CharField(max_length=64, default="")
    http_status = models.PositiveSmallIntegerField(null=True)
    duration_ms = models.PositiveIntegerField()
    url = models.CharField(max_length=2048, help_text="The URL without its query string.")
    target_ip = models.CharField(max_length=45, null=True)
    body_sha256 = models.BinaryField(null=True)
    signature = models.TextField(default="")
    request_summary = models.TextField(
        null=True, help_text="The signed timestamp, the method and the names of the custom headers."
    )
    trace_id = models.CharField("trace ID", max_length=32, null=True)
    # These three are set if the request's body was an array. See `core.batches.Membership`.
    batch_id = models.UUIDField(null=True)
    batch_size = models.SmallIntegerField(null=True)
    batch_position = models.SmallIntegerField(null=True)
    reply_headers = HeadersField(default=list)
    reply_body = models.BinaryField(default=b"")
    next_attempt_at = models.DateTimeField(null=True)
    created_at = models.DateTimeField()

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["delivery", "number"], name="webhooks_attempt_number"),
        ]
        indexes = [
            models.Index(fields=["endpoint", "id"], name="webhooks_attempt_endpoint"),
            models.Index(
                fields=["batch_id"], name="webhooks_attempt_batch", condition=Q(batch_id__isnull=False)
            ),
        ]

    def __str__(self) -> str:
        return self.public_id

    @property
    def public_id(self) -> str:
        """The `att_` ID, as sent in the `webhook-delivery-id` header."""
        return format_id("att", self.id.int)

    @property
    def is_test(self) -> bool:
        """Whether the attempt sent a test event or an example."""
        return self.trigger in (self.Trigger.TEST, self.Trigger.FORGED)

    @property
    def is_acknowledgment(self) -> bool:
        """Whether the attempt records that a pull endpoint's consumer has acknowledged the event."""
        return not (self.error or self.http_status or self.is_test) and self.endpoint.pull

    @property
    def batch_public_id(self) -> str | None:
        """The `bat_` ID that was sent in the `webhook-id` header, if the body was an array."""
        return None if self.batch_id is None else format_id("bat", self.batch_id.int)


class Receipt(models.Model):
    """A receipt that arrived before a 2xx response was recorded for its delivery.

    A receipt is a signed request in which a receiver confirms that it got an event. See `Endpoint.receipts`.
    It belongs to a delivery instead of an attempt, because a receiver that ignores duplicates might send one
    receipt for several attempts.
    """

    delivery_id = models.BigIntegerField(primary_key=True)
    attempt_id = models.UUIDField()
    body_sha256 = models.BinaryField()
    signed_at = models.BigIntegerField(help_text="The signed timestamp, as Unix time.")
    signature = models.CharField(max_length=64)
    received_at = models.DateTimeField()

    def __str__(self) -> str:
        return f"receipt for delivery {self.delivery_id}"


class Evidence(models.Model):
    """An entry in the tamper-evident record of a delivery's attempts.

    Each entry's hash covers the previous entry (see `core.proofs.evidence`). The entries are kept after the
    delivery is pruned.
    """

    id = models.BigAutoField(primary_key=True)
    delivery_id = models.BigIntegerField()
    event_id = models.CharField(max_length=64)
    number = models.PositiveIntegerField()
    entry = models.TextField()
    salt = models.BinaryField(
        null=True, help_text="Erased with the payload, because it could be used to confirm a guess."
    )
    hash = models.BinaryField()
    created_at = models.DateTimeField()

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["delivery_id", "number"], name="webhooks_evidence_number"),
        ]
        indexes = [
            models.Index(fields=["event_id"], name="webhooks_evidence_event"),
            models.Index(fields=["created_at"], name="webhooks_evidence_age"),
        ]

    def __str__(self) -> str:
        return f"attempt {self.number} of event {self.event_id}"
