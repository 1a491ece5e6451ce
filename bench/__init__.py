"""End-to-end benchmarks: `python -m bench [--quick] [--only NAME]`, or `make bench [QUICK=1]`.

Everything runs locally: a private PostgreSQL (with fsync on), Redis, a receiver and a Celery worker with two
processes. Each benchmark gets its own database and worker, warms up, and prints one line of JSON.

Timings are noisy, so targets are ratios within one run wherever possible. `other_cores` reports how much CPU
unrelated processes used during the benchmark.
"""
