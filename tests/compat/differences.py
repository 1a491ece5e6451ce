"""The ways in which the scenario's results may differ from those of a release."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Difference:
    """A difference from the records of some releases. It has one of two kinds of reason.

    Attributes:
        path: The step, followed by the keys and indexes that lead to the value, separated by slashes.
        corrects: The wrong result that those releases gave.
        now: With `corrects`, the value that replaces the wrong result.
        restored_by: The settings with which the whole step gives the recorded results again.
    """

    path: str
    releases: tuple[str, ...]
    corrects: str = ""
    restored_by: dict[str, object] = field(default_factory=dict)
    now: object = None

    @property
    def step(self) -> str:
        return self.path.partition("/")[0]

    def covers(self, path: str) -> bool:
        return f"{path}/".startswith(f"{self.path}/")


BEFORE_0_3 = ("0.1.0", "0.2.0")
NO_SUBJECT_OWNERS = {"SUBJECTS_AS_OWNERS": False}

DIFFERENCES = [
    Difference("ordering_without_an_owner", BEFORE_0_3, restored_by=NO_SUBJECT_OWNERS),
    Difference("broker_keys_without_an_owner/subject", ("0.2.0",), restored_by=NO_SUBJECT_OWNERS),
    Difference("numbers_of_a_shared_subject", ("0.2.0",), restored_by=NO_SUBJECT_OWNERS),
    Difference("preset_protocols/strict", ("0.1.0",), restored_by={"POLICY_PROTOCOLS": False}),
    Difference("preset_protocols/quick", ("0.1.0",), restored_by={"POLICY_PROTOCOLS": False}),
    Difference("model_events_through_a_proxy", ("0.2.0",), restored_by={"IMPLICIT_MODEL_EVENTS": False}),
    Difference("eager_celery", BEFORE_0_3, restored_by={"QUEUE": "poll"}),
    Difference("snapshot_after_a_new_api_version", ("0.2.0",), restored_by={"PIN_SNAPSHOT_ENDPOINTS": False}),
    Difference(
        "event_id_of_two_tenants/second",
        BEFORE_0_3,
        corrects="One tenant's event was dropped as a duplicate of another tenant's event.",
        now=True,
    ),
    Difference(
        "proxy_model_as_owner/stored/kind",
        BEFORE_0_3,
        corrects="One row had a separate sequence for each proxy model, so its events were not ordered.",
        now="group",
    ),
    Difference(
        "rest_api_errors/wildcard filter/status",
        BEFORE_0_3,
        corrects="A filter with a wildcard returned an empty list, although matching events existed.",
        now=400,
    ),
    Difference(
        "inbound_handlers/calls/*[requirements].*",
        ("0.2.0",),
        corrects="The handler missed the type that its pattern names, and got unrelated types instead.",
        now=["v2.account[requirements].updated"],
    ),
    Difference(
        "inbound_handlers/calls/customer.subscription.[cu]*",
        ("0.3.0",),
        corrects="Events that matched a set of characters were acknowledged and ignored.",
        now=["customer.subscription.created", "customer.subscription.updated"],
    ),
    Difference(
        "inbound_handlers/calls/invoice.pai?",
        ("0.3.0",),
        corrects="Events that matched a question mark were acknowledged and ignored.",
        now=["invoice.paid"],
    ),
    Difference(
        "numbers_of_a_shared_subject/numbers",
        ("0.3.0",),
        corrects="The attribute seq repeated within a subject, so receivers discarded new events.",
        now=["order/7 1", "order/7 2", "order/7 3", "order/7 4", "billing 1", "billing 2"],
    ),
    Difference(
        "proxy_model_as_owner/found",
        ("0.3.0",),
        corrects="An event was not found by the model that it was emitted with.",
        now=1,
    ),
    Difference(
        "denied_hosts/ineffective",
        ("0.3.0",),
        corrects="An entry that earlier releases accepted stopped every management command.",
        now=[0, 0, 0],
    ),
    Difference(
        "custom_destination/imports",
        ("0.3.0",),
        corrects="A destination that was written for 0.2.0 could not be imported.",
        now="accepted",
    ),
    Difference(
        "write_only_personal_field",
        ("0.3.0",),
        corrects="A personal field that the serializer declares stopped the project at startup.",
        now={"registered": "accepted", "fields": ["name"]},
    ),
    Difference(
        "deletion_with_an_unsaved_value/events",
        ("0.2.0", "0.3.0"),
        corrects="The event of a deletion had a value that was never stored.",
        now=[["order.deleted", {"status": "open"}]],
    ),
    Difference(
        "model_events_for_signals_that_the_project_sends/events",
        ("0.4.0",),
        corrects="A post_save signal that the project sent after a bulk write emitted nothing.",
        now=[["order.created", {"status": "open"}], ["order.updated", {"status": "paid"}]],
    ),
    Difference(
        "model_events_with_a_field_tracker/events",
        ("0.4.0",),
        corrects="A receiver that did nothing made the serializer read a tracker that had been reset.",
        now=[
            ["order.created", {"status": "open", "before": None}],
            ["order.updated", {"status": "paid", "before": "open"}],
        ],
    ),
    Difference(
        "model_events_with_a_list_that_a_receiver_clears/events",
        ("0.4.0",),
        corrects="The event lost data that a later receiver removed from the instance.",
        now=[["order.created", {"changed": ["status"]}]],
    ),
    Difference(
        "model_events_with_attributes_of_a_related_instance/events",
        ("0.4.0",),
        corrects="The value of an unrelated field decided whether a related instance kept its attributes.",
        now=[["order.created", {"by": "ann"}]] * 2,
    ),
    Difference(
        "deletion_after_the_file",
        ("0.4.0",),
        corrects="A row could not be deleted after its file.",
        now={"outcome": "accepted", "rows": 0, "events": [["order.deleted", {"size": None}]]},
    ),
    Difference(
        "deletion_after_the_tenant_relation/events",
        ("0.4.0",),
        corrects="The event of a deletion had no tenant, so the tenant did not get it.",
        now=[["order.deleted", {"status": "open"}]],
    ),
    Difference(
        "deletion_after_a_generic_relation",
        ("0.4.0",),
        corrects="A row could not be deleted after the target of its generic foreign key.",
        now={"outcome": "accepted", "rows": 0, "events": [["order.deleted", {"source": "acme"}]]},
    ),
    Difference(
        "canceling_an_event_of_the_project/platform endpoint",
        ("0.4.0",),
        corrects="A tenant could keep the project's event from the project's own endpoints.",
        now=403,
    ),
]
