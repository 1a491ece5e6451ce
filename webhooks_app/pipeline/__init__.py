"""Move an event from `emit()` to its receivers.

The steps are `emitting`, `fan_out`, `lease`, `sending` and `record`, and `work` defines what they pass to
each other. The other packages hold what several steps share, or a feature that changes several steps.
`webhooks_app.worker` decides when each step runs.
"""
