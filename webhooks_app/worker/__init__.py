"""The threads of a worker process, under Celery or `webhooks_run`.

This package decides when work runs and in which thread. The work itself belongs in `pipeline` and `actions`.
`loop` sends deliveries, and `services` lists the other threads.
"""
