"""A receiver that applies a tenant's events holds exactly that tenant's rows, however the ORM wrote them."""

from operator import attrgetter

import pytest
from django.db.models.signals import pre_delete

from tests.support.connect.model_events import connect

from .models import (
    registry,
)
from .programs import CONNECTIONS
from .receiver import (
    build_mirror,
    list_events,
    normalize,
)

OPTIONS = {
    "plain": {},
    "changes": {"only_if_changed": True},
    "condition": {"condition": lambda row: row.name != "c"},
}


def run_program(name, options, seed, *, is_function):
    program_class, model, serializer, related, tenant = CONNECTIONS[name]
    options = OPTIONS[options]

    def serialize(row):
        return normalize(serializer(row).data)

    def read_database():
        rows = filter(options.get("condition"), model.objects.all())
        get_tenant = attrgetter(tenant)
        return {(str(get_tenant(row)), row.pk): serialize(row) for row in rows if get_tenant(row)}

    connect(serialize if is_function else serializer, model, related=related, tenant=tenant, **options)
    program = program_class(seed)
    for _ in range(40):
        program.run()
        assert build_mirror() == read_database()
    assert program.kinds == program.list_writes().keys()
    assert {action for action, _, _ in list_events()} == {"created", "updated", "deleted"}


@pytest.mark.parametrize("name", ["places", "cards"])
def test_one_random_program(tables, name):
    run_program(name, "plain", 0, is_function=False)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("is_function", [False, True])
@pytest.mark.parametrize("options", OPTIONS)
@pytest.mark.parametrize("name", CONNECTIONS)
def test_random_programs(tables, listen, name, options, is_function, seed):
    for model in registry.get_models() if seed == 2 else ():
        listen(pre_delete, model, lambda **_: None)  # A deletion then finds its rows later.
    run_program(name, options, seed, is_function=is_function)
