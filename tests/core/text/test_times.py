"""The time parser."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from webhooks_app.core.text.times import parse_time
from webhooks_app.core.validation import InvalidValue

NOW = datetime(2026, 12, 31, 9, tzinfo=UTC)
BERLIN = ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-24T09:00:00Z",
        "2026-12-24t09:00z",
        "2026-12-24T09Z",
        "2026-12-24 10:00:00+01",
        "2026-12-24 10:00:00 01",
        "2026-12-24T10:00:00 01:00",
        "2026-12-24 10:00:00  0100",
        "2026-12-24 10:00:00 +0100 CET",
        "2026-12-24T03:30:00,000000000-05:30",
        "2026-12-24T10:00+01:00[Europe/Berlin]",
        "2026-12-24 10:00 Europe/Berlin",
        "2026/12/24 9:00 UTC",
        "2026-12-24 10:00 UTC+1",
        "Thu Dec 24 09:00:00 UTC 2026",
        "Thu Dec 24 10:00:00 2026 +0100",
        "24/Dec/2026:10:00:00 +0100",
        "2026-12-24 12:00:00 +0300 +03",
        "Thu Dec 24 2026 10:00:00 GMT+0100 (Mitteleuropäische Normalzeit)",
        "20261224T090000Z",
        "2026-W52-4T09:00Z",
        "Thu, 24 Dec 2026 09:00:00 GMT",
        "Thu Dec 24 2026 10:00:00 GMT+0100 (Central European Standard Time)",
        "\u200e2026-12-24T09:00Z\n",
        "7d",
        "1w",
        "168h",
    ],
)
def test_usual_spellings_give_the_same_utc_time(text):
    assert parse_time(text, now=NOW).isoformat() == "2026-12-24T09:00:00+00:00"


def test_fraction_is_kept_to_the_microsecond():
    assert parse_time("2026-12-24T09:00:00.123456789Z").microsecond == 123456


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("2026-12-24", "no time zone"),
        ("2026-12-24 10:00", "no time zone"),
        ("Fri Dec  4 10:00:00 CST 2026", "abbreviation"),
        ("Thu Dec 24 10:00:00 2026", "no time zone"),
        ("2026-12-24 10:00 CST", "abbreviation"),
        ("2026-12-24 10:00 Europe/Nowhere", "unknown time zone"),
        ("2026-10-25 02:30 Europe/Berlin", "daylight saving"),
        ("2026-03-29 02:30 Europe/Berlin", "daylight saving"),
        ("2026-02-30T10:00Z", "out of range"),
        ("2026-12-24T10:00+25:00", "out of range"),
        ("0001-01-01T00:00+01:00", "out of range"),
        ("2026-12-24 10.30Z", "colons"),
        ("01/02/2026 10:00Z", "must be a time"),
        ("7d", "must be a time"),
        ("", "must be a time"),
    ],
)
def test_error_names_the_cause(text, cause):
    with pytest.raises(InvalidValue, match=cause):
        parse_time(text)


def test_default_zone_applies_only_to_input_without_a_zone():
    assert parse_time("2026-12-24", default_zone=BERLIN) == datetime(2026, 12, 23, 23, tzinfo=UTC)
    assert parse_time("2026-12-24 09:00Z", default_zone=BERLIN) == datetime(2026, 12, 24, 9, tzinfo=UTC)
