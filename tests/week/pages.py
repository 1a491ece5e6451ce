"""Compare the rendered pages of the portal and the admin with the ledger."""

import re
from collections import Counter
from datetime import timedelta

from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from tests.week.book import MISSED, RETRYING, STATES, WAITING
from tests.week.customers import PULL_IDLE_PERIOD
from tests.week.host import TENANT_HEADER
from tests.week.schedule import Kind
from webhooks_app.models import Endpoint

STALL_PERIOD = timedelta(minutes=15)


class PageChecker:
    """`seen` counts the statuses and the states with a count above zero that were compared."""

    def __init__(self, installation, ledger):
        self.seen = Counter()
        self._installation = installation
        self._ledger = ledger
        self._checked = Counter()
        self._customer = Client()
        self._operator = Client()
        self._operator.force_login(User.objects.create_superuser("operator"))

    def check(self, names):
        """Check the pages of the endpoint that was checked least often. All would take too long."""
        name = min(names, key=lambda name: self._checked[name])
        self._checked[name] += 1
        book = self._ledger.books[name]
        public_id = self._installation.ids[name]
        pk = Endpoint.objects.get(public_id=public_id).pk
        url = reverse("webhooks_portal:webhook", args=[public_id])
        page = self._open(self._customer, url, book)
        counts = {
            MISSED: _find_number(r"<h2>(\d+) events? (?:was|were) missed", page),
            RETRYING: _find_number(r">Retrying <b>(\d+)", page),
            WAITING: _find_number(r">Waiting <b>\((\d+) due", page),
        }
        self._compare(book, "its portal page", page, counts)
        if book.is_enabled:  # No event of the week expires or is erased.
            later = _find_number(r"(\d+) events? (?:is|are) waiting for a later retry", page)
            assert later <= counts[RETRYING], f"Wrong number of later retries at {name}."
            assert _find_number(r">Recover (\d+)", page) == counts[MISSED] + later, f"Wrong button at {name}."
        row = _find_row(self._open(self._customer, reverse("webhooks_portal:webhooks"), book), url)
        self._compare(book, "the portal's list", row, _read_summary(row))
        admin_url = reverse("admin:webhooks_app_endpoint_change", args=[pk])
        list_url = f"{reverse('admin:webhooks_app_endpoint_changelist')}?q={public_id}"
        row = _find_row(self._open(self._operator, list_url, book), admin_url)
        self._compare(book, "the admin's list", row, _read_summary(row))
        page = self._open(self._operator, admin_url, book)
        self._compare(
            book, "its admin page", page, {MISSED: _find_number(r"(\d+) (?:events? \w+ )?missed", page)}
        )

    def _open(self, client, url, book):
        headers = {TENANT_HEADER: book.hook.tenant} if client is self._customer else {}
        response = client.get(url, headers=headers)
        assert response.status_code == 200, f"{url} returned {response.status_code}."
        return response.text

    def _compare(self, book, place, html, counts):
        name = book.hook.name
        if not book.is_enabled and RETRYING in counts:
            assert counts[RETRYING] == counts[WAITING] == 0, f"{name} is promised attempts on {place}."
            held = _find_number(r">Held <b>(\d+)", html) or _find_number(r"(\d+) held\b", html)
            lowest, highest = book.count(RETRYING, WAITING)
            assert lowest <= held <= highest, f"{name} has {held} held on {place}, not {lowest} to {highest}."
            counts = {MISSED: counts[MISSED]}
        for state, count in counts.items():
            lowest, highest = book.count(state)
            assert lowest <= count <= highest, (
                f"{name} has {count} {state} on {place}, but the ledger has {lowest} to {highest}."
            )
            self.seen[state] += bool(count)
        status = re.search(r'class="wh-pill.*?</svg>([\w ]+)', html)[1]
        assert status in self._get_possible_statuses(book), f"{name} is {status} on {place}."
        self.seen[status] += 1

    def _get_possible_statuses(self, book):
        if not book.is_enabled:
            return {"Disabled"}
        if book.has(Kind.PAUSE):
            return {"Paused"}
        cutoff = self._installation.clock.now() - STALL_PERIOD
        has_stuck_event = any(
            event.tenant == book.hook.tenant and event.at <= cutoff for event in self._ledger.outbox
        )
        if has_stuck_event and book.hook.is_subscribed:
            return {"Delayed"}
        # `invariants` checks the stalls of deliveries.
        statuses = {"Delayed"} if book.get_pending() else set()
        # Only a worker notices that a suspension has ended.
        if book.has(Kind.SUSPENSION) or not self._installation.has_workers:
            statuses.add("Suspended")
        waits_in_order = book.hook.ordering == "fifo" and book.get_pending()
        if (
            "Suspended" in statuses
            or waits_in_order
            or book.may_have_open_breaker
            or book.has(Kind.SUSPENSION_LOOKUP_ERROR, Kind.PARTNER_LOOKUP_ERROR)
        ):
            statuses.add("Not ready")
        if book.hook.is_pull and cutoff + STALL_PERIOD - self._installation.polled_at >= PULL_IDLE_PERIOD:
            return {"Not polled"} if self._installation.has_workers else {"Not polled", "Working"}
        if book.last_request is None:
            return statuses | {"New"}
        if book.last_request.status != 200:
            return statuses | {"Failing", "Unconfirmed"}
        return statuses | {"Unconfirmed" if book.last_request.is_ping else "Working"}


def _find_row(page, url):
    return next(row for row in page.split("<tr") if f'<a class="wh-name" href="{url}"' in row)


def _read_summary(row):
    return {state: _find_number(rf"(\d+) {state}\b", row) for state in STATES}


def _find_number(pattern, html):
    match = re.search(pattern, html)
    return int(match[1]) if match else 0
