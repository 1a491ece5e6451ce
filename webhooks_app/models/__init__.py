"""The app's models, with their constraints and indexes. Business logic is in `actions` and `pipeline`."""

from .access import ApiKey, AuditEntry, IdempotencyRecord, Partner, Tenant
from .aws import AwsExternalId
from .delivery import Attempt, Delivery, Evidence, Receipt
from .endpoint import Downtime, Endpoint, EndpointSecret, EndpointState
from .event import Event, OutboxEntry, OwnerSequence, ReceivedEvent, RowLock
from .inbound import HandlerRun, InboundEvent
from .inbound_account import InboundAccount
from .incident import DeferredEmail, Incident
from .operations import Alert, DeferredPoll, Job, ListenerCall, PipelineLock, RateBucket
from .statistic import Statistic, Total
from .topic import RefusedRecord, TopicSubscription

__all__ = [
    "Alert",
    "ApiKey",
    "Attempt",
    "AuditEntry",
    "AwsExternalId",
    "DeferredEmail",
    "DeferredPoll",
    "Delivery",
    "Downtime",
    "Endpoint",
    "EndpointSecret",
    "EndpointState",
    "Event",
    "Evidence",
    "HandlerRun",
    "IdempotencyRecord",
    "InboundAccount",
    "InboundEvent",
    "Incident",
    "Job",
    "ListenerCall",
    "OutboxEntry",
    "OwnerSequence",
    "Partner",
    "PipelineLock",
    "RateBucket",
    "Receipt",
    "ReceivedEvent",
    "RefusedRecord",
    "RowLock",
    "Statistic",
    "Tenant",
    "TopicSubscription",
    "Total",
]
