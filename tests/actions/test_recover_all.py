"""`recover_all()` queues what each endpoint is still owed, and nothing else. See also `tests/manual`."""

from datetime import timedelta

import pytest
from django.core.management import execute_from_command_line
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import ALL, OPERATOR, make_endpoint
from tests.support.commands import confirm, run
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from webhooks_app import Actor, emit, endpoints, recover_all
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.actions.jobs import recover
from webhooks_app.actions.jobs import recover_all as steps
from webhooks_app.exceptions import InvalidRequest, PermissionDenied
from webhooks_app.models import AuditEntry, Delivery, Downtime, Endpoint, EndpointState, Job
from webhooks_app.ops.undelivered.downtime import delete_settled_downtimes
from webhooks_app.worker import inline

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _network(configure, receiver):
    configure(STATIC_HOSTS={"hooks.customer.com": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"])


@pytest.fixture
def since(wait):
    return timezone.now()


@pytest.fixture
def send(wait):
    """Emit an event and run the workers, with some minutes before and after."""

    def send(event_type="order.paid", **options):
        wait(minutes=5)
        with transaction.atomic():
            event_id = emit(event_type, {}, tenant="acme", **options).id
        wait(seconds=0)
        wait(minutes=5)
        return event_id

    return send


def list_queued():
    return sorted(Delivery.objects.filter(state="pending").values_list("event__public_id", flat=True))


def test_only_the_events_of_a_downtime_for_failing_are_queued(since, send):
    send()
    endpoint = make_endpoint(events=["order.*"])
    send("card.created")
    endpoints.update(endpoint, event_types=["*"])
    disable(OPERATOR, endpoint, reason="failing")
    send()
    endpoints.dismiss_missed(endpoint)
    owed = [send()]
    endpoints.update(endpoint, enabled=True)
    disable(OPERATOR, endpoint)
    send()
    endpoints.update(endpoint, enabled=True)
    disable(OPERATOR, endpoint, reason="failing")
    owed.append(send())

    counts = recover_all(since=since)
    assert (counts.deliveries, counts.enabled, counts.still_disabled, list_queued()) == (0, 0, 1, [])
    for dry_run in (True, False):
        counts = recover_all(since=since, enable=True, dry_run=dry_run)
        assert (counts.deliveries, counts.endpoints, counts.enabled, counts.still_disabled) == (2, 1, 1, 0)
    assert list_queued() == sorted(owed)
    enabling = AuditEntry.objects.filter(action="webhook.enabled").latest("pk")
    assert (enabling.actor_id, enabling.details["job"]) == ("python", counts.job.public_id)


def test_a_delivery_that_ended_because_a_person_disabled_the_endpoint_is_left_alone(since, send, wait):
    endpoint = make_endpoint()
    endpoints.pause(endpoint)
    send()
    disable(OPERATOR, endpoint)
    endpoints.resume(endpoint)
    wait(minutes=1)
    assert Delivery.objects.get().last_error == "endpoint_disabled"
    endpoints.update(endpoint, enabled=True)

    assert recover_all(since=since).deliveries == 0


def test_which_endpoints_are_enabled(wait):
    def add_disabled(reason="failing", **columns):
        endpoint = disable(OPERATOR, make_endpoint(), reason=reason)
        Endpoint.objects.filter(pk=endpoint.pk).update(**columns)
        return endpoint

    add_disabled()
    wait(minutes=1)
    since = timezone.now()
    for reason in set(EndpointState.DisabledReason.values) - {"failing"}:
        add_disabled(reason)
    endpoints.pause(add_disabled())
    endpoints.delete(add_disabled())
    add_disabled(expires_at=since)
    add_disabled(chosen_by_partner="former")
    expected = add_disabled()

    for dry_run in (True, False):
        counts = recover_all(since=since, enable=True, dry_run=dry_run)
        assert (counts.enabled, counts.still_disabled) == (1, 3)
    assert list(Endpoint.objects.filter(state__enabled=True)) == [expected]


@pytest.mark.parametrize("batch_count", range(1, 8))
def test_an_interrupted_recovery_can_be_run_again(monkeypatch, since, send, receiver, wait, batch_count):
    monkeypatch.setattr(recover, "BATCH_SIZE", 2)
    monkeypatch.setattr(steps, "ENABLE_BATCH_SIZE", 1)
    for _ in range(2):
        disable(OPERATOR, make_endpoint(), reason="failing")
    for _ in range(3):
        send()

    def interrupt(job):
        if job.cursor == batch_count:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        recover_all(since=since, enable=True, progress=interrupt)
    recover_all(since=since, enable=True)
    assert len(list_queued()) == 6
    wait(seconds=1)
    inline.run_jobs()
    wait(seconds=1)

    assert len(receiver.requests) == 6


@pytest.mark.parametrize("change", [endpoints.pause, endpoints.dismiss_missed, endpoints.delete])
def test_a_change_during_a_batch_is_respected(monkeypatch, since, send, change):
    endpoint = disable(OPERATOR, make_endpoint(), reason="failing")
    send()
    find_missed_batch = steps.find_missed_batch

    def find_and_change(*arguments, **options):
        found = find_missed_batch(*arguments, **options)
        if found.rows:
            change(endpoint)
        return found

    monkeypatch.setattr(steps, "find_missed_batch", find_and_change)

    assert recover_all(since=since, enable=True).deliveries == 0
    assert list_queued() == []


def test_rate_limits_apply(since, send, receiver, wait):
    disable(OPERATOR, make_endpoint(rate_limit={"per_second": 1, "burst": 1}), reason="failing")
    for _ in range(3):
        send()
    recover_all(since=since, enable=True)
    for count in (1, 2, 3):
        wait(seconds=1)
        assert len(receiver.requests) == count


def test_invalid_arguments_and_actors(since):
    for options in (
        {"since": None},
        {"since": "1h"},
        {"since": since + timedelta(hours=1)},
        {"enable": "no"},
    ):
        with pytest.raises(InvalidRequest):
            recover_all(**{"since": since, **options})
    with pytest.raises(PermissionDenied):
        recover_all(since=since, actor=Actor("key", "key_1", "platform", permissions=ALL))
    for arguments, message in [
        (["", "--since", "1h"], "no such"),
        (["--all", "--earliest", "--yes"], "--all requires --since"),
        (["--all", "--since", "2h", "--until", "1h", "--yes"], "does not take --until"),
        (["--all", "--since", "2999-01-01T00:00Z", "--yes"], "--since must not be in the future"),
        (["whk_1", "--since", "1h", "--enable"], "require --all"),
    ]:
        assert message in run("webhooks_recover", *arguments).fault
    assert not Job.objects.exists()


@pytest.mark.parametrize("arguments", [[], ["whk_1", "--all"]], ids=["neither", "both"])
def test_the_command_needs_either_an_endpoint_or_all(arguments, capsys):
    with pytest.raises(SystemExit) as raised:
        execute_from_command_line(["manage.py", "webhooks_recover", *arguments, "--since", "1h"])
    assert raised.value.code == 2
    assert "--all" in capsys.readouterr().err.splitlines()[-1]


def test_the_endpoint_can_follow_the_options():
    assert run("webhooks_recover", "--since", "1h", make_endpoint().public_id).out == "0\n"


def test_the_command_can_leave_the_job_to_the_workers():
    result = run("webhooks_recover", "--all", "--since", "1h", "--yes", "--background")
    assert result.out == f"{Job.objects.get(state='queued').public_id}\n"


def test_the_printed_command_queues_what_was_counted(send, wait):
    disable(OPERATOR, endpoint := make_endpoint(), reason="failing")
    start = timezone.now()
    send()
    owed = [send(deliver_at=start + timedelta(minutes=30)), send()]
    backdated = send(occurred_at=start - timedelta(days=10))
    endpoints.update(endpoint, enabled=True)
    owed.append(backdated)

    preview = run("webhooks_recover", "--all", "--since", "20m")
    assert preview.out.splitlines()[0].endswith(f": {len(owed)}")
    wait(hours=1)
    confirm(preview)

    assert list_queued() == sorted(owed)


@pytest.mark.parametrize("ending", ["recovered", "dismissed", "too old"])
def test_a_downtime_is_kept_while_only_backdated_events_are_missed(since, send, wait, ending):
    endpoint = disable(OPERATOR, make_endpoint(), reason="failing")
    send(occurred_at=since - timedelta(days=10))
    endpoints.update(endpoint, enabled=True)
    wait(hours=1)
    delete_settled_downtimes()

    assert recover_all(since=since, dry_run=ending != "recovered").deliveries == 1
    if ending == "dismissed":
        endpoints.dismiss_missed(endpoint)
    elif ending == "too old":
        wait(days=21)
    delete_settled_downtimes()
    assert not Downtime.objects.exists()


def test_a_pause_protects_an_endpoint_that_is_disabled_as_failing(since):
    endpoint = disable(OPERATOR, make_endpoint(), reason="failing")
    assert recover_all(since=since, enable=True, dry_run=True).enabled == 1
    endpoints.pause(endpoint)
    assert recover_all(since=since, enable=True).enabled == 0


def test_pruning_the_audit_log_keeps_the_reason_for_a_downtime(since, send, wait, configure):
    configure(AUDIT_DAYS=30, RETENTION_DAYS=90)
    endpoint = disable(OPERATOR, make_endpoint(), reason="failing")
    send()
    endpoints.update(endpoint, enabled=True)
    old_entries = AuditEntry.objects.filter(created_at__lte=timezone.now())
    wait(days=31)

    run("webhooks_prune")
    assert recover_all(since=since, dry_run=True).deliveries == 1
    assert old_entries.get().action == "webhook.enabled"
    Downtime.objects.all().delete()
    run("webhooks_prune")
    assert not old_entries.exists()


def test_a_backdated_event_adds_no_queries_for_other_tenants(since, send):
    def count_queries():
        with CaptureQueriesContext(connection) as queries:
            recover_all(since=since, dry_run=True)
        return len(queries)

    for tenant_id in ("birch", "cedar"):
        make_endpoint(tenant_id=tenant_id)
    usual_count = count_queries()
    send(occurred_at=since - timedelta(seconds=1))
    assert count_queries() <= usual_count + 1


def test_backdated_events_are_counted_for_their_tenant_and_the_platform(since, send):
    for tenant_id in ("acme", "birch", None):
        disable(OPERATOR, make_endpoint(tenant_id=tenant_id), reason="failing")
    send(occurred_at=since - timedelta(seconds=1))
    assert recover_all(since=since, enable=True, dry_run=True).deliveries == 2
