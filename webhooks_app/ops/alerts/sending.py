"""Alerts: once a minute a worker looks for what is new, and tells the operators of it.

The table Alert remembers, for each place, what was told. A worker claims what is to be told, sends it, and
then notes that it was. One that dies between these two has it repeated by another once the claim has lapsed:
people are told at least once. The same happens when the mail server or the chat takes nothing.
"""

import logging
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F

from ...conf import current
from ...core import alerts
from ...core.alerts import MOST_TOLD, News
from ...db import transactions
from ...models import Alert, PipelineLock
from ..overview import DAY
from .channels import places
from .detection import SETTLED, Seen, describe, look

logger = logging.getLogger("webhooks_app.alerts")

# Longer than a mail server or chat may take; so long one that took nothing is left alone.
CLAIM: Final = timedelta(minutes=5)
# Between two messages: when our own network is down, every customer is a cause, and another minute has more.
REST: Final = timedelta(minutes=15)


def tell_people() -> None:
    """Tell of what is new wherever the settings say; several workers may do so at once."""
    alias = current().DATABASE
    for place, tell in places().items():
        now = transactions.db_now(alias)
        # What has no room here is told next time: its claim lapses.
        claimed = in_turn(_claim(alias, place, now))[:MOST_TOLD]
        due = [(alert, news, describe(alias, alert, news, now)) for alert, news in claimed]
        if stories := [story for _, _, told in due for story in told]:
            links = {each.url for story in stories for each in story.affected}
            try:
                tell(alerts.subject_of(stories), alerts.text_of(stories), links)
            except Exception as error:  # a mail backend may raise anything, and name a password in it
                logger.warning(
                    "no alert could be sent by %s: %s; it is tried again", place, type(error).__name__
                )
                continue
            rest = {"value": int((now + REST).timestamp())}
            PipelineLock.objects.using(alias).update_or_create(name=f"alerts:{place}:rest", defaults=rest)
        for alert, news, told in due:
            _note(alias, alert, news, now, is_told=bool(told))


def in_turn(due: Sequence[tuple[Alert, News]]) -> list[tuple[Alert, News]]:
    """Put our own faults first, then one cause of each customer before the second of any."""
    turns: Counter[tuple[str | None, str | None]] = Counter()
    places = []
    for alert, _ in due:
        owner = alert.tenant_id, alert.partner_id
        places.append(-1 if alert.cause.startswith("check_") else turns[owner])
        turns[owner] += 1
    return [due[place] for place in sorted(range(len(due)), key=places.__getitem__)]


def _claim(alias: str, place: str, now: datetime) -> list[tuple[Alert, News]]:
    """Look, remember what was seen, and claim what is to be told."""
    locks = PipelineLock.objects.using(alias)
    name, until = f"alerts:{place}", int((now - SETTLED).timestamp())
    last = locks.get_or_create(name=name)[0].value
    if until <= last:
        return []
    first = max(datetime.fromtimestamp(last, UTC), now - DAY)
    seen = look(alias, now, first, datetime.fromtimestamp(until, UTC))
    with transaction.atomic(using=alias):
        # Whoever moves this on has counted the events lost up to then; the others come too late.
        mine = locks.filter(name=name, value=last).update(value=until)
        due = _remember(alias, place, seen, now) if mine else []
        if locks.filter(name=f"{name}:rest", value__gt=now.timestamp()).exists():
            return []
        for alert, _ in due:
            alert.claimed_until = now + CLAIM
            alert.save(using=alias)
        return due


def _remember(alias: str, place: str, seen: Seen, now: datetime) -> list[tuple[Alert, News]]:
    """Add what was seen to what was known; return what is to be told, unless another worker is telling it."""
    rows = Alert.objects.using(alias).filter(place=place).select_for_update()
    known = {(row.tenant_id, row.partner_id, row.cause): row for row in rows}
    for key, new in seen.items():
        new.place = place
        alert = known.setdefault(key, new)
        if alert is not new:
            if new.failing_at and not alert.failing_at:
                alert.since = new.since
            alert.failing_at = new.failing_at or alert.failing_at
            alert.lost += new.lost
    due: list[tuple[Alert, News]] = []
    for alert in known.values():
        news = alerts.news(alert, now)
        if news is News.FORGET:
            alert.delete()
            continue
        alert.save(using=alias)
        if news is not News.NONE and (alert.claimed_until is None or alert.claimed_until <= now):
            due.append((alert, news))
    return due


def _note(alias: str, alert: Alert, news: News, now: datetime, *, is_told: bool) -> None:
    """Note what was told, unless the claim has lapsed and another worker has it."""
    mine = Alert.objects.using(alias).filter(pk=alert.pk, claimed_until=alert.claimed_until)
    if is_told and news is News.OVER:
        mine.filter(lost=alert.lost).delete()
    elif is_told:
        mine.update(told_at=now, lost=F("lost") - alert.lost, claimed_until=None)
    else:  # what failed was disabled, paused or deleted, and what was lost is recovered
        mine.update(failing_at=None, lost=F("lost") - alert.lost, claimed_until=None)
