"""Upgrade databases that the releases filled, then let a real worker finish their pending work.

The previous release has two more cases, in which its own code uses the database. In `mixed`, it does so after
the migrations and beside a new worker. In `rolled-back`, the migrations are reversed first.
"""

import json
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from standardwebhooks import Webhook

from tests.support.databases import made
from tests.support.net.receiver import Receiver
from webhooks_app.core.compression import decode_body
from webhooks_app.core.http.request_summary import parse_summary
from webhooks_app.inbound import verify
from webhooks_app.migrations._rollback import LAST_RELEASED_MIGRATION

from .dumps import copied, read_tables, restore
from .releases import DATA, PREVIOUS_RELEASE, RELEASES, ROOT, environment, run_module

# The scheduled retries are due after this time.
DOWNTIME = timedelta(minutes=10)
WORKER_TIMEOUT = 120
DROPPED_COLUMNS = {("endpointstate", "starved"), ("endpointstate", "woken_until")}
VENDORS = ("sqlite", "postgresql")
CASES = [
    *(f"{version}/{vendor}" for version in RELEASES for vendor in VENDORS),
    *(f"{PREVIOUS_RELEASE}/{vendor}+{mode}" for mode in ("mixed", "rolled-back") for vendor in VENDORS),
]
since_0_4 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.4.0/sqlite") :], indirect=True)
since_0_5 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.5.0/sqlite") :], indirect=True)
since_0_6 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.6.0/sqlite") :], indirect=True)
since_0_7 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.7.0/sqlite") :], indirect=True)
since_0_8 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.8.0/sqlite") :], indirect=True)
since_0_9 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.9.0/sqlite") :], indirect=True)
since_0_10 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.10.0/sqlite") :], indirect=True)
since_0_14 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.14.0/sqlite") :], indirect=True)
since_0_15 = pytest.mark.parametrize("upgrade", CASES[CASES.index("0.15.0/sqlite") :], indirect=True)


@pytest.fixture(scope="module", params=CASES)
def upgrade(request, tmp_path_factory):
    dump_name, _, mode = request.param.partition("+")
    source = request.getfixturevalue("previous_release") if mode else ROOT
    manifest_path = DATA / f"{dump_name}.json"
    manifest = json.loads(manifest_path.read_text())
    with ExitStack() as stack:
        if dump_name.endswith("sqlite"):
            url = f"sqlite:///{tmp_path_factory.mktemp('upgrade')}/db.sqlite3"
        else:
            url = stack.enter_context(made(request.getfixturevalue("postgres_url")))
        receiver = stack.enter_context(Receiver(status=204, keep_alive=False))
        project = {"database_url": url, "port": receiver.port}
        shift = datetime.now(UTC) - DOWNTIME - datetime.fromisoformat(manifest["filled_at"])
        restore(url, DATA / f"{dump_name}.sql.gz", shift=shift, port=receiver.port)
        before = read_tables(url)
        run_module("django", "migrate", **project)
        if mode == "rolled-back":
            run_module("django", "migrate", "webhooks_app", LAST_RELEASED_MIGRATION, **project)
        after = read_tables(url)
        copy_url = stack.enter_context(copied(url))
        results = json.loads(run_module("tests.compat.resume", str(manifest_path), source=source, **project))
        run_workers(project, [source, ROOT] if mode == "mixed" else [source])
        if "waiting" in manifest:
            arguments = "tests.compat.waiting_work", json.dumps(manifest["waiting"]["pull"])
            results["pulled"] = json.loads(run_module(*arguments, source=source, **project))
        requests = receiver.requests_by_name  # The copy's worker sends the same events again.
        complaints = run_module(
            "tests.compat.first_start", source=source, database_url=copy_url, port=receiver.port
        )
        return SimpleNamespace(
            mode=mode,
            before=before,
            after=after,
            final=read_tables(url),
            requests=requests,
            complaints=complaints,
            **manifest,
            **results,
        )


def run_workers(project, sources):
    """Run a worker with the code in each directory until the work is done."""
    command = [sys.executable, "-m", "django", "webhooks_run"]
    deadline = time.monotonic() + WORKER_TIMEOUT
    with ExitStack() as stack:
        workers = []
        for source in sources:
            workers.append(
                stack.enter_context(subprocess.Popen(command, cwd=source, env=environment(**project)))
            )
            stack.callback(workers[-1].terminate)
        idle_polls = 0
        # The tables are not read in one snapshot, so a single idle poll can miss work in transit.
        while (
            idle_polls < 2
            and all(worker.poll() is None for worker in workers)
            and time.monotonic() < deadline
        ):
            time.sleep(0.2)
            idle_polls = 0 if has_work(read_tables(project["database_url"])) else idle_polls + 1
    assert idle_polls == 2, "The workers did not finish the pending work."


def has_work(tables):
    pull_ids = {row["id"] for row in tables["endpoint"] if row["pull_token_sha256"]}
    # Reminders are due tomorrow.
    reminder_ids = {row["id"] for row in tables["event"] if row["type"] == "reminder.due"}
    deliveries = [row for row in tables["delivery"] if row["event_id"] not in reminder_ids]
    return (
        any(row["dispatched_at"] is None for row in tables["outboxentry"])
        or any(row["finished_at"] is None for row in tables["job"])
        or any(row["state"] == "pending" and row["endpoint_id"] not in pull_ids for row in deliveries)
        or any(
            row["state"] == "pending" and row["error"] != "handler_missing" for row in tables["inboundevent"]
        )
        or bool(tables.get("listenercall"))
        or any(row["events"] < 4 for row in tables["topicsubscription"])
    )


def test_migrations_keep_every_stored_value(upgrade):
    assert all(upgrade.before[table] for table in ("attempt", "auditentry", "delivery", "job", "outboxentry"))
    for table, rows in upgrade.before.items():
        for row in rows:
            is_stall = table == "pipelinelock" and row["name"].startswith("unread:")
            if is_stall:
                assert upgrade.after["topicsubscription"][0]["unread_since"]
                continue
            values = {name: row[name] for name in row if (table, name) not in DROPPED_COLUMNS}
            assert any(values.items() <= kept.items() for kept in upgrade.after[table]), (table, row)


def test_pending_events_arrive_exactly_once_and_in_order_where_required(upgrade):
    for name, endpoint in upgrade.endpoints.items():
        arrange = list if name in ("fifo", "subject") else sorted
        received = arrange(headers["webhook-id"] for headers, _ in upgrade.requests[name])
        assert received == arrange([*endpoint["pending"], upgrade.emitted[name]["id"]]), name
    ids = {row["id"] for row in upgrade.final["endpoint"] if row["tenant_id"] in upgrade.endpoints}
    assert {row["state"] for row in upgrade.final["delivery"] if row["endpoint_id"] in ids} == {"delivered"}
    assert {row["state"] for row in upgrade.final["job"]} == {"succeeded"}


def test_requests_verify_with_every_old_key(upgrade):
    for name, endpoint in upgrade.endpoints.items():
        assert upgrade.requests[name], name
        for headers, body in upgrade.requests[name]:
            for key in endpoint["keys"]:
                if endpoint["signing"] == ["v1"]:
                    Webhook(key).verify(body, headers)
                else:
                    url = f"http://{headers['host']}/{name}"
                    verify(body, headers, key, schemes=endpoint["signing"], method="POST", url=url)


def test_requests_keep_their_format_data_and_custom_headers(upgrade):
    for name, endpoint in upgrade.endpoints.items():
        for headers, body in upgrade.requests[name]:
            payload = json.loads(body)
            assert ("specversion" in payload) == (endpoint["format"] == "cloudevents"), name
            data = payload["data"] if endpoint["format"] in ("envelope", "cloudevents") else payload
            assert data == {"customer": "Zoë", "tenant": name}
            assert all(headers[header["name"].lower()] == header["value"] for header in endpoint["headers"])


def test_doctor_passes_before_the_first_pruning(upgrade):
    assert upgrade.complaints == ""


def test_sequences_continue(upgrade):
    for name, endpoint in upgrade.endpoints.items():
        assert upgrade.emitted[name]["sequence"] == endpoint["sequence"] + 1


@pytest.mark.parametrize("upgrade", [case for case in CASES if "+" not in case], indirect=True)
def test_stored_events_have_the_sequence_id_of_new_ones(upgrade):
    for name, endpoint in upgrade.endpoints.items():
        if field := {"envelope": "sequence_id", "cloudevents": "seqid"}.get(endpoint["format"]):
            assert len({json.loads(body)[field] for _, body in upgrade.requests[name]}) == 1, name


def test_old_event_ids_and_idempotency_keys_still_deduplicate(upgrade):
    assert upgrade.repeated == ["order-1001", False]
    assert upgrade.reposted == upgrade.posted


def test_admin_opens_the_old_rows(upgrade):
    assert upgrade.pages == dict.fromkeys(upgrade.pages, 200)


def test_inbound_events_are_handled_once(upgrade):
    rows = {row["event_id"]: (row["state"], row["repeats"]) for row in upgrade.final["inboundevent"]}
    for event_id in ("failing", "without-handler"):  # These have tests of their own.
        rows.pop(event_id, None)
    if upgrade.before.get("inboundevent"):
        assert rows == {"handled": ("processed", 1), "ignored": ("ignored", 0), "waiting": ("processed", 0)}
    else:
        assert rows == {"handled": ("processed", 0)}


def test_topic_is_read_from_its_stored_position(upgrade):
    if not upgrade.before.get("topicsubscription"):
        assert not upgrade.final["topicsubscription"]
        return
    [subscription] = upgrade.final["topicsubscription"]
    assert [subscription[count] for count in ("events", "refused", "repeats")] == [4, 1, 0]
    bodies = [decode_body(row["body"]) for row in upgrade.final["outboxentry"] if row["tenant_id"] == "topic"]
    assert sorted(json.loads(body)["data"]["n"] for body in bodies) == [0, 2, 3, 4]
    assert [bytes(row["body"]) for row in upgrade.final["refusedrecord"]] == [b"{"]


def list_names(upgrade, endpoint_name):
    return sorted(json.loads(body)["data"]["name"] for _, body in upgrade.requests[endpoint_name])


@since_0_4
def test_delayed_events_are_sent_unless_they_are_canceled(upgrade):
    assert upgrade.resumed["canceled"] == [True, True]
    assert list_names(upgrade, "delayed") == ["due-outbox", "due-stored"]


@since_0_4
def test_debounced_event_is_superseded(upgrade):
    assert list_names(upgrade, "debounced") == ["newer", "only"]


@since_0_4
def test_broadcasts_reach_each_tenant_once(upgrade):
    assert upgrade.resumed["broadcasts created"] == [False, False]
    assert list_names(upgrade, "first-listener") == list_names(upgrade, "second-listener") == ["queued"]


@since_0_4
def test_old_token_pulls_every_event_that_was_not_acknowledged(upgrade):
    assert upgrade.resumed["acknowledged"] == 1
    assert sorted(upgrade.pulled) == ["abandoned", "outbox", "stored"]


@since_0_4
def test_removal_of_a_tenant_finishes(upgrade):
    def has_payload(tables):
        return any(row["body"] for row in tables["outboxentry"] if row["tenant_id"] == "removed")

    assert has_payload(upgrade.before)
    assert not has_payload(upgrade.final)
    assert not upgrade.requests["removed"]


@since_0_4
def test_missed_events_are_counted_unless_they_were_dismissed(upgrade):
    assert upgrade.resumed["missed"] == {"missed": 1, "dismissed": 0}


@since_0_5
def test_debouncing_keeps_the_newest_event_of_each_row(upgrade):
    names = list_names(upgrade, "rows")
    # The older event is due, so one worker can send it while the other fans out the newer one.
    if upgrade.mode == "mixed" and "first-older" in names:
        names.remove("first-older")
    assert names == ["first-newer", "second-only"]


@since_0_5
def test_row_keeps_its_key(upgrade):
    entries = [row for row in upgrade.final["outboxentry"] if row["type"] == "group.updated"]
    keys = {json.loads(decode_body(row["body"]))["data"]["name"]: row["row_key"] for row in entries}
    assert keys["first-upgraded"] == keys["first-newer"] != keys["second-only"]


@since_0_5
def test_tenant_can_cancel_only_the_event_that_it_created(upgrade):
    assert upgrade.resumed_origins["canceled"] == {"tenant": 200, "platform": 403}


@since_0_5
def test_erased_event_is_not_missed(upgrade):
    assert [row["subject"] for row in upgrade.before["event"] if row["erased_at"]] == ["erased"]
    assert upgrade.resumed_origins["missed"] == 1


@since_0_6
def test_halves_of_a_failed_batch_arrive_separately_and_before_later_events(upgrade):
    batches = [
        [event["data"]["name"] for event in json.loads(body)] for _, body in upgrade.requests["batched"]
    ]
    assert batches[0] == ["halved-0", "halved-1"]
    expected = [f"{place}-{number}" for place in ("halved", "outbox") for number in range(4)]
    assert [name for batch in batches for name in batch] == expected


@since_0_6
def test_deliveries_are_found_by_their_batch_id(upgrade):
    assert upgrade.repaired["batch"] == [f"batched-delivered-{number}" for number in range(4)]


@since_0_6
def test_withdrawal_finishes(upgrade):
    def list_withdrawn(tables):
        return [
            bool(row["cancelled_at"]) for row in tables["outboxentry"] if row["tenant_id"] == "withdrawing"
        ]

    assert list_withdrawn(upgrade.before) == [False, False]
    assert list_withdrawn(upgrade.final) == [True, True]


@since_0_6
def test_recovery_of_all_endpoints_finishes_without_the_withdrawn_event(upgrade):
    assert list_names(upgrade, "repaired") == ["failed"]
    assert not upgrade.requests["withdrawn"]


@since_0_6
def test_new_owner_starts_above_the_advanced_sequences(upgrade):
    assert upgrade.repaired["first sequence"] == 1_000_001


@since_0_6
def test_portal_link_keeps_its_user(upgrade):
    assert upgrade.repaired["revoked links"] == 1


@since_0_6
def test_oauth_credentials_keep_their_resource(upgrade):
    assert upgrade.repaired["resource"] == "urn:orders"


@since_0_7
def test_withdrawal_by_the_time_of_emission_finishes(upgrade):
    def list_withdrawn(tables):
        rows = [row for row in tables["outboxentry"] if row["tenant_id"] == "imported"]
        return [row["event_id"] for row in rows if row["cancelled_at"]]

    assert list_withdrawn(upgrade.before) == []
    assert list_withdrawn(upgrade.final) == ["imported-selected"]


@since_0_7
def test_recovery_by_the_time_of_emission_finds_the_backdated_event(upgrade):
    assert list_names(upgrade, "backdated") == ["failed"]


@since_0_7
def test_endpoint_keeps_holding_on_503(upgrade):
    assert upgrade.overrides == {"holds_on_503": True}


@since_0_8
def test_attempt_keeps_the_mark_of_a_test_request(upgrade):
    [attempt] = [row for row in upgrade.final["attempt"] if row["url"].endswith("/tested")]
    summary = parse_summary(attempt["request_summary"])
    assert (summary.is_test, summary.header_names) == (True, ())


@since_0_9
def test_stored_personal_field_is_withheld_although_its_type_is_gone(upgrade):
    received = [json.loads(body)["data"] for _, body in upgrade.requests["withheld"]]
    assert sorted(received, key=str) == [{"name": "outbox"}, {"name": "stored"}]


@since_0_9
def test_opt_in_still_covers_a_stored_personal_field(upgrade):
    # `restore()` does not shift the Unix time of the opt-in, so in a new dump the older delivery precedes it.
    received = [json.loads(body)["data"] for _, body in upgrade.requests["opted-in"]]
    assert {"name": "outbox", "email": "ann@example.com"} in received


@since_0_9
def test_pins_keep_their_version_and_only_a_bulk_pin_follows_the_next_one(upgrade):
    assert upgrade.repinned == {
        "1": {"pinned": ["bulk-pin"], "unchanged": [], "skipped": ["own-pin"]},
        "2": {"pinned": [], "unchanged": ["own-pin", "bulk-pin"], "skipped": []},
    }


@since_0_9
def test_tenant_keeps_its_own_rate(upgrade):
    [tenant] = [row for row in upgrade.final["tenant"] if row["id"] == "withheld"]
    assert (tenant["rate_per_second"], tenant["rate_burst"]) == (2.5, 10)


@since_0_9
def test_endpoints_keep_their_idle_latency(upgrade):
    assert any(row["idle_latency_ms"] is not None for row in upgrade.after["endpointstate"])


@since_0_10
def test_endpoint_keeps_the_pin_of_one_type_and_its_minimum_concurrency(upgrade):
    expected = {"api_version": None, "event_versions": {"parcel.sent": 2}, "min_in_flight": 30}
    assert upgrade.shown_pin == expected


@since_0_10
def test_events_keep_their_size(upgrade):
    assert any(row["body_bytes"] for row in upgrade.after["event"])


def find_inbound_event(tables, event_id):
    [row] = [row for row in tables["inboundevent"] if row["event_id"] == event_id]
    return row


@since_0_14
def test_failing_inbound_event_is_retried(upgrade):
    assert find_inbound_event(upgrade.before, "failing")["error"].startswith("AssertionError")
    row = find_inbound_event(upgrade.final, "failing")
    assert (row["state"], row["attempts"]) == ("processed", 2)


@since_0_14
def test_inbound_event_still_waits_for_a_worker_that_has_its_handler(upgrade):
    row = find_inbound_event(upgrade.final, "without-handler")
    assert (row["state"], row["error"]) == ("pending", "handler_missing")


@since_0_14
def test_stall_ends_when_the_subscription_reads_again(upgrade):
    def read_stall(tables):
        [subscription] = tables["topicsubscription"]
        has_row = any(row["name"].startswith("unread:") for row in tables["pipelinelock"])
        return subscription["error"], has_row or bool(subscription.get("unread_since"))

    assert read_stall(upgrade.before) == ("stalled", True)
    assert read_stall(upgrade.final) == ("", False)


@since_0_14
def test_portal_links_and_sessions_last_as_long_as_their_creators_access(upgrade):
    creators = ["key", "staff", "python", "personal"]
    assert upgrade.used_links == {"opened": creators, "sessions": creators, "remaining": ["python"]}


@since_0_15
def test_waiting_listener_call_is_made_once(upgrade):
    assert len(upgrade.before["listenercall"]) == 1
    assert not upgrade.final["listenercall"]
    assert [row["type"] for row in upgrade.final["outboxentry"]].count("call.made") == 1


@since_0_15
def test_records_of_handlers_and_accounts_are_in_the_dump(upgrade):
    """`test_migrations_keep_every_stored_value` compares them."""
    assert upgrade.before["handlerrun"]
    assert upgrade.before["inboundaccount"]
