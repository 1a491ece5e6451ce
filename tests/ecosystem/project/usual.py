"""The scenarios that run for every case."""

from functools import partial

from django.db import transaction

from .case import load, post_admin, run_action, save


def list_scenarios(case):
    usual = [use_the_orm, use_the_admin] if case.admin else [use_the_orm]
    return {
        **{scenario.__name__: partial(scenario, case) for scenario in usual if case.runs_usual},
        **{scenario.__name__: scenario for scenario in case.scenarios},
    }


def use_the_orm(case, step):
    create = case.create or case.model._default_manager.create
    row = step("create", create)
    stale = load(case.model, row.pk)
    step("update", lambda: save(row, name="second"))
    step("save without changes", row.save)
    step("save one of two changes", lambda: save(row, ["price"], price="7.5", name="unsaved", org="other"))
    step("save a stale instance in part", lambda: save(stale, ["name"], name="third"))
    row = load(case.model, row.pk)
    step("roll back", lambda: roll_back(lambda: save(load(case.model, row.pk), name="rolled back")))
    step("hide", lambda: save(row, is_public=False))
    step("update while hidden", lambda: save(row, name="secret"))
    step("show", lambda: save(row, is_public=True, name="fourth"))
    step("move to another tenant", lambda: save(row, org="globex", name="moved"))
    step("save an instance from before the move in part", lambda: save(stale, ["name"], name="fifth"))
    stale.name = "unsaved"
    step("delete an instance from before the move", stale.delete)
    row = step("create hidden", lambda: create(is_public=False))
    step("delete a queryset", lambda: case.model._default_manager.filter(pk=row.pk).delete())


def use_the_admin(case, step):
    step("add", lambda: post_admin(case.model, "add", **case.form))
    step("change", lambda: post_admin(case.model, "change", 1, **case.form, name="second"))
    step("delete", lambda: post_admin(case.model, "delete", 1, post="yes"))
    row = step("create", case.create or case.model._default_manager.create)
    step("delete selected", lambda: run_action(case.model, case.delete_action, row.pk))


def roll_back(write):
    with transaction.atomic():
        write()
        transaction.set_rollback(True)
