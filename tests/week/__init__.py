"""A simulated week of operation, checked after every step against an independent ledger.

- `customers` lists the tenants and endpoints, and `schedule` decides from a seed what goes wrong when.
  It also adds deployments and database maintenance, which must cause no alert and no missed heartbeat.
- `installation` operates the app, with `clock`, `pool` (the workers), `host` (the project's callbacks) and
  `receiver`.
- `ledger` has a `book` for each endpoint, which derives what is undelivered from what the test did and what
  the receiver saw. `timing` adds delayed events and debouncing.
- `stalls` derives from the ledger which work has stopped.
- `readings` collects what the app reports. `invariants` and `alerts` compare that with the ledger.
- `pages` compares the rendered pages of the portal and the admin with the ledger.
- `week` runs the steps.

To add a kind of trouble, list it in `schedule`, cause it in `host`, `receiver` or `installation`, and
describe its effect in `book`. To check another figure, read it in `readings` and compare it in `invariants`.
"""
