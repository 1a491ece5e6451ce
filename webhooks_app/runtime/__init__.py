"""State that a process keeps in memory: per-process objects, expiring caches and limits on logging.

Web servers and Celery fork processes that have already used the app. Keep everything that a child must not
share with its parent in one of these thread-safe classes, each of which is empty in a child:

- `PerProcess` holds one object, such as a thread, a lock or a connection pool, which is created on first use.
- `ExpiringCache` holds a limited number of values, each for a limited time.
- `SharedLookups` lets concurrent callers share one slow lookup, and limits how long each of them waits.
- `LogLimiter` holds the messages that were logged recently and must not be repeated yet.

`ids` generates new IDs, which needs such state.
"""
