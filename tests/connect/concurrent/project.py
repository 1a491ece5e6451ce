"""Run the transactions of one mode in an empty database, and print the results."""

import random
from collections import Counter
from fnmatch import fnmatchcase
from itertools import cycle
from math import ceil

from django.core.management import call_command
from django.db import connection

from tests.connect.bulk.models import registry as bulk_registry
from webhooks_app.connect import bindings

from .configurations import CONFIGURATIONS
from .deadlocks import CAUSES
from .models import Order, registry
from .rounds import ROUND_SIZE, Outcome, Rounds

# The tables are then emptied, because the transactions would rarely meet in large ones.
ROUNDS_PER_CONFIGURATION = 5


def create_tables():
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        for model in (*registry.get_models(), *bulk_registry.get_models()):
            if not model._meta.proxy:
                editor.create_model(model)


def empty_tables():
    names = connection.introspection.table_names()
    app_tables = ("webhooks_app_outboxentry", "webhooks_app_ownersequence", "webhooks_app_rowlock")
    tables = [name for name in names if name.startswith(("bulk_", "concurrent_", *app_tables))]
    with connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {', '.join(tables)} CASCADE")


def select_configurations(options):
    configurations = [
        configuration
        for configuration in CONFIGURATIONS
        if fnmatchcase(str(configuration), options.only)
        and (not options.no_bulk or configuration.shape.model is Order)
    ]
    if not configurations:
        raise SystemExit(f"No configuration matches {options.only}.")
    random.Random(options.seed).shuffle(configurations)
    return configurations


def run(options):
    """Return whether the transactions had no fault."""
    configurations = cycle(select_configurations(options))
    create_tables()
    outcome = Outcome()
    round_count = ceil(options.transactions / ROUND_SIZE)
    for first_round in range(0, round_count, ROUNDS_PER_CONFIGURATION):
        bindings.registry.clear()
        empty_tables()
        rounds = Rounds(
            next(configurations),
            outcome,
            f"{options.seed} {first_round}",
            has_bulk_writes=not options.no_bulk,
            has_emits=not options.no_emit,
            has_kills=not options.no_kills,
        )
        count = min(ROUNDS_PER_CONFIGURATION, round_count - first_round)
        rounds.run(count, is_connected=options.child != "unconnected")
    report(outcome, is_verbose=options.verbose)
    return not outcome.list_faults()


def report(outcome, *, is_verbose):
    total = outcome.endings.total()
    causes = Counter(deadlock.cause for deadlock in outcome.deadlocks)
    figures = {
        "transactions": f"{total} ({', '.join(f'{n} {name}' for name, n in outcome.endings.most_common())})",
        "wrong rows": len(outcome.wrong_rows),
        "wrong events": len(outcome.wrong_events),
        "wrong sequence numbers": len(outcome.wrong_numbers),
        "deadlocks": ", ".join(f"{causes[cause]} {cause}" for cause in CAUSES),
        "statements per transaction": f"{outcome.statement_count / total:.1f}",
        "commits per second": f"{outcome.endings['committed'] / outcome.seconds:.1f}",
    }
    for name, figure in figures.items():
        print(f"{name:28}{figure}")
    if is_verbose:
        print(*outcome.list_faults(), sep="\n")
