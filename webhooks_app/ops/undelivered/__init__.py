"""The account of undelivered events. Alerts, diagnostics, metrics, the API, emails and pages all read it.

An undelivered event is in one of three states:

- Waiting: its delivery is pending and has never failed.
- Retrying: its delivery is pending after a failed attempt.
- Missed: its delivery failed permanently, or it was not queued because the endpoint was disabled. It stays
  missed until it is recovered, is dismissed or passes its retention period.
"""
