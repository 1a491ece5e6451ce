"""Compare what people read with the ledger: the portal, the admin, the owners' emails and the alerts."""

import re
from collections import Counter
from datetime import timedelta

from django.contrib.auth.models import User
from django.core import mail
from django.test import Client
from django.urls import reverse

from tests.combinations.book import MISSED, PENDING
from tests.combinations.installation import ALERT_ADDRESS
from tests.week.alerts import STALL_HEADLINE
from tests.week.host import TENANT_HEADER
from webhooks_app import endpoints

# An alert about failed deliveries is repeated after a day, so it can arrive that long after a failure.
MAX_FAILURE_AGE = timedelta(days=2)


class ReportChecker:
    def __init__(self, installation, ledger):
        self._installation = installation
        self._ledger = ledger
        self._checked = Counter()
        self._customer = Client()
        self._operator = Client()
        self._operator.force_login(User.objects.create_superuser("operator"))

    def check_page(self):
        """Check the least checked page of an endpoint with undelivered events. All would take too long."""
        books = list(self._ledger.books.values())
        owed = [book for book in books if book.select(MISSED) or book.select(PENDING)] or books
        checks = [(self._check_admin, book) for book in owed]
        checks += [(self._check_portal, book) for book in owed if book.hook.tenant]
        check, book = min(checks, key=self._checked.__getitem__)
        self._checked[check, book] += 1
        check(book)

    def _check_admin(self, book):
        endpoint = endpoints.get(self._installation.ids[book.hook.name])
        page = _open(self._operator, reverse("admin:webhooks_app_endpoint_change", args=[endpoint.pk]))
        shown = _find_number(r"(\d+) (?:events? \w+ )?missed", page)
        self._compare("missed in the admin", book, shown, book.select_missed(self._ledger.now))

    def _check_portal(self, book):
        now = self._ledger.now
        url = reverse("webhooks_portal:webhook", args=[self._installation.ids[book.hook.name]])
        page = _open(self._customer, url, {TENANT_HEADER: book.hook.tenant})
        shown = _find_number(r"<h2>\s*(\d+) events? (?:was|were) missed", page)
        self._compare("missed in the portal", book, shown, book.select_missed(now))
        if book.is_enabled:
            shown = _find_number(r">\s*Recover (\d+)", page)
            offered = book.select_recoverable(now)
            if shown > len(offered):  # The button of a working endpoint also sends the later retries.
                offered += [entry for entry in book.select(PENDING) if entry.is_retrying(now)]
            self._compare("recoverable in the portal", book, shown, offered)
        label = "Retrying" if book.is_enabled else "Held"
        shown = _find_number(rf">\s*{label}\s*<b>(\d+)", page) + _find_number(r"<b>\((\d+) due", page)
        lowest, highest = book.count_pending(now)
        assert lowest <= shown <= highest, (
            f"{book.hook.name} has {shown} pending in the portal, but the ledger has {lowest}-{highest}."
        )
        self._ledger.seen["pending in the portal"] += bool(shown)

    def _compare(self, figure, book, shown, entries):
        events = [entry.event for entry in entries]
        assert shown == len(events), f"{book.hook.name} has {shown} {figure}, but the ledger has {events}."
        self._ledger.seen[figure] += bool(shown)

    def check_emails(self):
        for message in mail.outbox:
            if message.to == [ALERT_ADDRESS]:
                for paragraph in message.body.split("\n\n"):
                    self._check_alert(paragraph)
            else:
                self._check_owner_email(message)
        mail.outbox.clear()

    def _check_alert(self, paragraph):
        # Stalls are real, because the workers do not run in every step.
        if STALL_HEADLINE.match(paragraph) or "working again" in paragraph:
            return
        for name, book in self._ledger.books.items():
            if self._installation.ids[name] in paragraph:
                has_failed = book.failed_at and self._ledger.now - book.failed_at <= MAX_FAILURE_AGE
                is_missing_events = book.select_missed(self._ledger.now)
                assert has_failed or is_missing_events, f"A false alert about {name}: {paragraph}"
                self._ledger.seen["alert"] += 1

    def _check_owner_email(self, message):
        book = self._ledger.books[message.to[0].partition("@")[0]]
        if match := re.search(r"Missed events: (\d+)", message.body):
            self._compare("missed in an email", book, int(match[1]), book.select_missed(self._ledger.now))


def _open(client, url, headers=None):
    response = client.get(url, headers=headers)
    assert response.status_code == 200, f"{url} returned {response.status_code}."
    return response.text


def _find_number(pattern, html):
    match = re.search(pattern, html)
    return int(match[1]) if match else 0
