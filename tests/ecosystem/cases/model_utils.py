"""django-model-utils tracks changes on the instance, sets fields during a save and deletes softly."""

from django.contrib.admin import ModelAdmin
from model_utils import Choices, FieldTracker
from model_utils.models import SoftDeletableModel, StatusModel, TimeStampedModel

from tests.ecosystem.project.case import Case, Row, load, save


class Ticket(TimeStampedModel, StatusModel, Row):
    STATUS = Choices("open", "closed")
    tracker = FieldTracker(["status"])


class Note(SoftDeletableModel, Row):
    pass


def track_changes(step):
    ticket = step("create", Ticket.objects.create)
    step("close", lambda: save(ticket, status="closed"), notes={"status": "open"})
    step("reopen one column", lambda: save(ticket, ["status"], status="open"), notes={"status": "closed"})
    step("close a new instance", lambda: save(load(Ticket), status="closed"), notes={"status": "open"})
    # Django saves all fields of an instance that has loaded any of them from a replica.
    deferred = Ticket.objects.using("default").defer("created").get()
    step("reopen a deferred instance", lambda: save(deferred, status="open"), notes={"status": "closed"})


def remove(step):
    note = step("create", Note.available_objects.create)
    step("remove", note.delete)
    step("restore", lambda: save(note, is_removed=False))
    step("remove the rows of a queryset", lambda: [row.delete() for row in Note.available_objects.all()])
    step("delete permanently", lambda: note.delete(soft=False))


CASES = [
    Case(
        Ticket,
        lambda ticket: {"status": ticket.status, "since": ticket.status_changed, "modified": ticket.modified},
        [track_changes],
        annotate=lambda ticket: ticket.tracker.changed(),
        admin=ModelAdmin,
        form={"status": "open", "status_changed_0": "2030-01-01", "status_changed_1": "12:00"},
    ),
    Case(
        Note,
        lambda note: {"is_removed": note.is_removed},
        [remove],
        condition=lambda note: not note.is_removed,
        runs_usual=False,
    ),
]
