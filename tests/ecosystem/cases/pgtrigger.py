"""With django-pgtrigger, the database changes a column that the saved instance does not know about."""

from decimal import Decimal

import pgtrigger
from django.db import models

from tests.ecosystem.project.case import Case, Row, save


class Document(Row):
    version = models.IntegerField(default=0)

    class Meta:
        triggers = [
            pgtrigger.Trigger(
                name="count_versions",
                when=pgtrigger.Before,
                operation=pgtrigger.Update,
                func="NEW.version = OLD.version + 1; RETURN NEW;",
            )
        ]


def finish_tables():
    pgtrigger.install()


def count_versions(step):
    document = step("create", Document.objects.create)
    step("save", lambda: save(document, name="second"))
    step("save one column", lambda: save(document, ["name"], name="third"))
    step("save a decimal", lambda: save(document, price=Decimal("6.00")))
    step("save an integer", lambda: save(document, price=7))
    step("delete", document.delete)


CASES = [Case(Document, lambda document: {"version": document.version}, [count_versions], runs_usual=False)]
