"""Random combinations of features, checked after every step against an independent ledger.

The rule: for each event and each endpoint that matched it, the event is delivered, pending, missed or
withdrawn. A missed event can be recovered, and only a person or a documented rule can withdraw an event. The
API, the pages, the metrics, the emails and the results of jobs agree on the outcome.

- `customers` lists the endpoints and the periods.
- `installation` operates the app, with the clock and the workers of `tests.week`.
- `ledger` has a `book` for each endpoint, which derives each event's outcome from what the test did and what
  the receiver saw.
- `shop` has the steps of the project, and `owners` has those of the endpoints' owners.
- `invariants`, `outcomes` and `reports` compare what the app says with the ledger.
- `simulation` draws the steps from a seed and runs them.

To add a kind of step, write a method in `shop` or `owners`, and list it in `simulation`.
"""
