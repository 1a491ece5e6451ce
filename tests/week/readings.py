"""Read what the app tells its operator: the API, the metrics, the doctor and the alerts."""

import io
from contextlib import suppress
from dataclasses import dataclass

from django.core import mail
from django.core.management import CommandError, call_command
from prometheus_client.parser import text_string_to_metric_families

from tests.support.api.client import ROOT
from tests.week.host import OWNER_DOMAIN


@dataclass(frozen=True)
class Readings:
    """What the app reports after a step.

    Attributes:
        health: The API's health response by endpoint name.
        metrics: The value of each series, by a tuple of its name and its label values.
        doctor_failures: The message of each failed check, by its subject.
        alerts: The paragraphs of the alerts that were sent since the previous reading.
        emailed: The endpoints whose owners were emailed since the previous reading.
        heartbeats: Whether each heartbeat that was due since the previous reading was sent.
    """

    health: dict[str, dict]
    metrics: dict[tuple[str, ...], float]
    doctor_failures: dict[str, str]
    alerts: list[str]
    emailed: set[str]
    heartbeats: list[bool]


def take_readings(installation, names):
    """`names` lists the endpoints whose health is requested."""
    api = installation.api
    health = {name: _get(api, f"/webhooks/{installation.ids[name]}/health").json() for name in names}
    heartbeats = installation.heartbeats
    installation.heartbeats = []
    return Readings(health, _read_metrics(api), _run_doctor(), *_take_emails(), heartbeats)


def _get(api, path):
    response = api.client.get(ROOT + path, **api.headers)
    assert response.status_code == 200, f"GET {path} returned {response.status_code}."
    return response


def _read_metrics(api):
    families = text_string_to_metric_families(_get(api, "/metrics?count_unqueued=true").content.decode())
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in families
        for sample in family.samples
    }


def _run_doctor():
    output = io.StringIO()
    with suppress(CommandError):
        call_command("webhooks_doctor", stdout=output)
    lines = [
        line.removeprefix("FAIL").strip() for line in output.getvalue().splitlines() if line[:4] == "FAIL"
    ]
    return dict(line.split(": ", 1) for line in lines)


def _take_emails():
    """Return the paragraphs of the alerts, and the endpoints whose owners were emailed."""
    paragraphs = []
    emailed = set()
    for message in mail.outbox:
        name, _, domain = message.to[0].partition("@")
        if domain == OWNER_DOMAIN:
            emailed.add(name)
        else:
            paragraphs += message.body.split("\n\n")
    mail.outbox.clear()
    return paragraphs, emailed
