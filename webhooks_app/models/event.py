"""Models for events.

`emit()` writes an `OutboxEntry` in the caller's transaction. A worker then runs fan-out, which creates an
`Event` for the entry and a `Delivery` for each matching endpoint. The outbox can be in another database than
the events and deliveries.
"""

from typing import Any, Final

from django.db import connections, models
from django.db.models import Func, Q, Value
from django.db.models.functions import Coalesce, Now
from django.db.models.lookups import IsNull

from .compressed import BodyField
from .out_of_order import IsOutOfOrder
from .search_key import NumberSuffix, SearchKey
from .utc_datetime import UTCDateTimeField

# The `outbox_alias` of a replay copy, which is a replayed event that has a new ID. The copy's body is built
# from the original event's body.
REPLAY_COPY_ALIAS: Final = ""
IS_OUT_OF_ORDER: Final = Q(IsOutOfOrder("fanned_out_at", "occurred_at", "recorded_at"))


class Event(models.Model):
    """An event in the database that holds the deliveries.

    An event from `emit()` has no `body` here. Its body stays in the outbox entry that `outbox_alias` and
    `outbox_id` identify. `body` is set only for operational events, which the app itself emits about
    endpoints.
    """

    id = models.BigAutoField(primary_key=True)
    # On PostgreSQL, the unique index also finds the start of an ID. It cannot sort IDs. See migration 0071.
    public_id = models.CharField(max_length=64, unique=True)
    type = models.CharField(max_length=128)
    tenant_id = models.CharField(max_length=128, null=True)
    partner_id = models.CharField(max_length=128, null=True)
    identity_id = models.CharField(max_length=128, null=True)
    # The `owner` that was passed to `emit()`, such as an order. `sequence` is the event's number among the
    # events of that owner. This owner is unrelated to the owner of an endpoint.
    owner_kind = models.CharField(max_length=64, null=True)
    owner_id = models.CharField(max_length=128, null=True)
    # The app label of the owner's model, by which an erasure tells models of the same name apart. It is None
    # if the owner was a pair, or if the label was not recorded.
    owner_app = models.TextField(null=True)
    sequence = models.BigIntegerField(null=True)
    subject = models.CharField(max_length=256, null=True)
    # Identifies the row of a model event, or the tenant or partner that created the event through the API. It
    # is empty for other events, and None if it was not recorded. See `core.matching.debounce`.
    row_key = models.CharField(max_length=32, null=True)
    # A hash of the `actor` in the event's context, which debouncing compares. It is removed with the payload.
    actor_key = models.CharField(max_length=32, null=True)
    channels = models.TextField(null=True, help_text="Separated by commas.")
    environment = models.CharField(max_length=8)
    occurred_at = models.DateTimeField()
    recorded_at = models.DateTimeField()
    expires_at = models.DateTimeField(null=True)
    deliver_at = models.DateTimeField(null=True)
    cancelled_at = models.DateTimeField("canceled at", null=True)
    # An erasure sets this before it removes the payload, so that workers do not report the payload as lost.
    erased_at = models.DateTimeField(null=True)
    # True if the payload is past PAYLOAD_RETENTION_DAYS, but was still needed when pruning reached it.
    is_payload_overdue = models.BooleanField(null=True)
    outbox_alias = models.CharField(max_length=64, null=True)
    outbox_id = models.BigIntegerField(null=True)
    body = models.BinaryField(null=True)
    # The size of the body in the outbox, which a worker needs before it loads the body. It is None if the
    # size was not recorded.
    body_bytes = models.IntegerField(null=True)
    # The endpoint that an operational event is about.
    about_endpoint_id = models.BigIntegerField(null=True, help_text="Never delivered to this endpoint.")
    # The endpoint whose backfill has created the event. No other endpoint can receive it.
    backfill_endpoint_id = models.BigIntegerField(null=True)
    replay_of = models.BigIntegerField(
        null=True,
        help_text="The primary key of the original event, if this is a replay with a new ID.",
    )
    replay = models.TextField(null=True, help_text="The `replay` field that is added to a copy's body.")
    fanned_out_at = models.DateTimeField(null=True)
    fan_out_cursor = models.BigIntegerField(
        default=0, help_text="Last endpoint reached by an unfinished fan-out."
    )

    class Meta:
        indexes = [
            models.Index(fields=["tenant_id", "occurred_at", "id"], name="webhooks_event_by_tenant"),
            models.Index(
                fields=["partner_id", "occurred_at", "id"],
                name="webhooks_event_by_partner",
                condition=Q(partner_id__isnull=False),
            ),
            # The next four indexes are for searches by subject or owner, such as for an order number.
            models.Index(
                SearchKey("subject"),
                "tenant_id",
                name="webhooks_event_subject_key",
                condition=Q(subject__isnull=False),
            ),
            models.Index(
                SearchKey("owner_id"),
                "tenant_id",
                name="webhooks_event_owner_key",
                condition=Q(owner_id__isnull=False),
            ),
            models.Index(
                NumberSuffix("subject"),
                "tenant_id",
                name="webhooks_event_subject_suffix",
                condition=Q(IsNull(NumberSuffix("subject"), False)),
            ),
            models.Index(
                NumberSuffix("owner_id"),
                "tenant_id",
                name="webhooks_event_owner_suffix",
                condition=Q(IsNull(NumberSuffix("owner_id"), False)),
            ),
            # An erasure uses this index.
            models.Index(
                fields=["identity_id", "tenant_id"],
                name="webhooks_event_by_identity",
                condition=Q(identity_id__isnull=False),
            ),
            models.Index(
                fields=["replay_of"], name="webhooks_event_copies", condition=Q(replay_of__isnull=False)
            ),
            models.Index(
                fields=["deliver_at"], name="webhooks_event_delayed", condition=Q(deliver_at__isnull=False)
            ),
            models.Index(fields=["id"], name="webhooks_event_overdue", condition=Q(is_payload_overdue=True)),
            # All other events of a period are found by their primary keys. See `db.time_keys`.
            models.Index(
                fields=["occurred_at", "recorded_at"],
                name="webhooks_event_out_of_order",
                condition=IS_OUT_OF_ORDER,
            ),
            # Partial indexes for API keys that are restricted to the test environment.
            models.Index(
                fields=["tenant_id", "occurred_at", "id"],
                name="webhooks_test_by_tenant",
                condition=Q(environment="test"),
            ),
            models.Index(
                fields=["partner_id", "occurred_at", "id"],
                name="webhooks_test_by_partner",
                condition=Q(environment="test", partner_id__isnull=False),
            ),
            models.Index(
                fields=["id"], name="webhooks_event_unfanned", condition=Q(fanned_out_at__isnull=True)
            ),
            # The same index without `webhook.attempt_exhausted` events, which can be very numerous.
            models.Index(
                fields=["id"],
                name="webhooks_event_unfanned_few",
                condition=Q(fanned_out_at__isnull=True) & ~Q(type="webhook.attempt_exhausted"),
            ),
        ]

    def __str__(self) -> str:
        return f"{self.public_id} ({self.type})"


class OwnerSequence(models.Model):
    """The last sequence number that was assigned to the events of an `owner` passed to `emit()`.

    Each tenant has its own counters, so two tenants that use the same owner ID see no gaps in their
    sequences. Events without a tenant use an empty `tenant_id`. A row with an empty `kind` is not a counter.
    See `pipeline.emitting.sequences.FLOOR_KEY`.
    """

    pk = models.CompositePrimaryKey("tenant_id", "kind", "owner_id")
    tenant_id = models.CharField(max_length=128)
    kind = models.CharField(max_length=64)
    owner_id = models.CharField(max_length=128)
    last = models.BigIntegerField()

    def __str__(self) -> str:
        return f"{self.kind}/{self.owner_id}: {self.last}"


class RowLock(models.Model):
    """A lock that stands for a row of the project, on PostgreSQL. See `connect.turns`.

    `key` is a hash of the row's table and primary key. `transaction_id` is the last transaction that held the
    lock exclusively, or 0. A missing lock is created when it is needed.
    """

    key = models.BigIntegerField(primary_key=True)
    transaction_id = models.BigIntegerField()

    def __str__(self) -> str:
        return str(self.key)


class ReceivedEvent(models.Model):
    """The ID of a handled incoming webhook, kept for deduplication by `webhooks_app.inbound.verification`."""

    id = models.BigAutoField(primary_key=True)
    source = models.CharField(max_length=64, default="")
    event_id = models.CharField(max_length=256)
    received_at = models.DateTimeField(db_default=Now())

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["source", "event_id"], name="webhooks_received_once"),
        ]
        indexes = [models.Index(fields=["received_at"], name="webhooks_received_at")]

    def __str__(self) -> str:
        return self.event_id


class TransactionId(Func):
    """The ID of the current transaction. It is NULL on SQLite, where primary keys follow commit order."""

    template = "txid_current()"
    output_field = models.BigIntegerField()

    def as_sqlite(self, compiler: Any, connection: Any, **extra: Any) -> Any:
        """Return the SQL for SQLite."""
        return self.as_sql(compiler, connection, template="NULL", **extra)


class OutboxEntry(models.Model):
    """An emitted event, stored in the caller's transaction.

    `body` is the JSON envelope, which contains the event's data and is used for every attempt.
    """

    id = models.BigAutoField(primary_key=True)
    event_id = models.CharField(max_length=64, unique=True)
    type = models.CharField(max_length=128)
    owner_kind = models.CharField(max_length=64, null=True)
    owner_id = models.CharField(max_length=128, null=True)
    owner_app = models.TextField(null=True)
    sequence = models.BigIntegerField(null=True)
    tenant_id = models.CharField(max_length=128, null=True)
    identity_id = models.CharField(max_length=128, null=True)
    subject = models.CharField(max_length=256, null=True)
    row_key = models.CharField(max_length=32, null=True)
    channels = models.TextField(null=True, help_text="Separated by commas.")
    environment = models.CharField(max_length=8)
    body = BodyField()
    # The JSON of the envelope's field `context`, which is added to the body when that is read.
    context = models.TextField(null=True)
    occurred_at = UTCDateTimeField()
    recorded_at = UTCDateTimeField(db_default=Now())
    expires_at = UTCDateTimeField(null=True)
    deliver_at = UTCDateTimeField(null=True)
    # Canceling makes the entry pending again. See `pipeline.delays.cancellation`.
    cancelled_at = UTCDateTimeField(null=True)
    # When fan-out processed the entry.
    dispatched_at = UTCDateTimeField(null=True)
    # The number of times that fan-out has failed for this entry.
    failures = models.SmallIntegerField(default=0)
    # When the entry was quarantined because of those failures. Workers skip it until an operator retries it.
    set_aside_at = UTCDateTimeField(null=True)
    transaction_id = models.BigIntegerField(null=True, editable=False, db_default=TransactionId())
    traceparent = models.CharField(
        max_length=64,
        null=True,
        help_text="The span that emitted it (W3C Trace Context), while TRACING is on.",
    )
    tracestate = models.TextField(null=True)
    attributes = models.TextField(
        null=True, help_text="A JSON object with the attributes that are not in the envelope."
    )

    class Meta:
        verbose_name_plural = "outbox entries"
        indexes = [
            models.Index(
                fields=["tenant_id", "id"],
                name="webhooks_outbox_by_tenant",
                condition=Q(dispatched_at__isnull=True, set_aside_at__isnull=True),
            ),
            # See `pipeline.scheduling.bookmarks`. The second condition keeps other queries off this index.
            models.Index(
                fields=["transaction_id"],
                name="webhooks_outbox_by_transaction",
                condition=Q(dispatched_at__isnull=True, transaction_id__isnull=False),
            ),
            # An erasure uses this index. Fan-out writes to it, and `emit()` does not.
            models.Index(
                fields=["tenant_id", "id"],
                name="webhooks_outbox_fanned_out",
                condition=Q(dispatched_at__isnull=False, tenant_id__isnull=False),
            ),
            models.Index(
                fields=["id"], name="webhooks_outbox_set_aside", condition=Q(set_aside_at__isnull=False)
            ),
            # See `connect.last_events`. The events of `emit()` have no row, and are not in this index.
            models.Index(
                fields=["row_key", "id"], name="webhooks_outbox_by_row", condition=Q(row_key__gt="")
            ),
        ]
        constraints = [
            models.UniqueConstraint(
                Coalesce("tenant_id", Value("")),
                "owner_kind",
                "owner_id",
                "sequence",
                condition=Q(owner_id__isnull=False),
                name="webhooks_outbox_owner_sequence",
            ),
        ]

    def __str__(self) -> str:
        return f"{self.event_id} ({self.type})"

    @classmethod
    def check(cls, **kwargs: Any) -> list[Any]:
        """Skip Django's checks of the indexes on MySQL, where `db.mysql.schema` defines other indexes."""
        aliases = [alias for alias in kwargs.get("databases") or () if connections[alias].vendor != "mysql"]
        return super().check(**{**kwargs, "databases": aliases})
