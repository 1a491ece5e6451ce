"""django-simple-history copies a row in `post_save`, and reads attributes of the instance."""

from django.db import models
from simple_history.admin import SimpleHistoryAdmin
from simple_history.models import HistoricalRecords
from simple_history.utils import bulk_create_with_history, bulk_update_with_history

from tests.ecosystem.project.case import Case, Row, load, post_admin, save


class Topic(models.Model):
    pass


class Poll(Row):
    topics = models.ManyToManyField(Topic, blank=True)
    history = HistoricalRecords(m2m_fields=[topics])


def use_the_history(step):
    def update_in_bulk():
        poll.name = "bulk"
        bulk_update_with_history([poll], Poll, ["name"])

    poll = step("create", Poll.objects.create)
    step("change with a reason", lambda: save(poll, name="second", _change_reason="typo"), notes="typo")
    step("add a topic", poll.topics.create)
    step("revert", lambda: poll.history.earliest().instance.save())
    step("save without history", poll.save_without_historical_record)
    step("revert in the admin", lambda: post_admin(Poll, "simple_history", 1, 2, name="second"))
    step("create in bulk", lambda: bulk_create_with_history([Poll()], Poll))
    step("update in bulk", update_in_bulk)
    step("delete", lambda: load(Poll).delete())
    step("restore", lambda: Poll.history.filter(id=1).latest().instance.save())


CASES = [
    Case(
        Poll,
        lambda poll: {"topics": [topic.pk for topic in poll.topics.all()]},
        [use_the_history],
        related=["topics"],
        annotate=lambda poll: getattr(poll, "_change_reason", None),
        admin=SimpleHistoryAdmin,
    )
]
