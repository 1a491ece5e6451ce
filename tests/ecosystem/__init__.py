"""Test `connect_model()` with real Django packages.

Each module in `cases` defines models and operations for one package. `project` runs these operations in an
environment of its own, first without `connect_model()` and then with several sets of arguments, and checks
these statements:

1. Connecting a model does not change the outcome of an operation.
2. A mirror built from the events equals the database, and each event shows a row that was committed.
3. Unrelated details, such as a read replica, do not change an event.
4. The serializer can read what the project set on the instance, such as a field tracker.
5. Each operation gives the events and the exception that it gave on the previous release, unless it
   is in `changed.json`.

To run some packages alone, use `python -m tests.ecosystem parler wagtail`. Add `--all` to try every
combination in `project/variants.py`, which takes three times as long.

To add a package, pin it in `requirements.txt`, write a module in `cases`, and list that module in
`PACKAGES` in `packages.py`. After you add or change a case, record the release's results again with
`python -m tests.ecosystem.regenerate PACKAGE`.
"""
