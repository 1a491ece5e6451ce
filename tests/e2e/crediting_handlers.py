"""The handlers of `test_balances.py`. Each credits its own account, and none has any code for duplicates."""

import os
import random
import signal
import time
from contextlib import suppress
from pathlib import Path

from django.db import connections, transaction

from tests.e2e.settings import ALIAS
from webhooks_app.inbound import webhook_handler
from webhooks_app.worker import shutdown

# The test sets this, which also makes a worker import the module.
FOLDER = ""
RELEASE = os.environ.get("RELEASE", "")


def credit(book, webhook):
    with connections[ALIAS].cursor() as cursor:
        cursor.execute(
            "UPDATE account SET balance = balance + %s WHERE book = %s AND customer = %s",
            [webhook.data["amount"], book, webhook.data["customer"]],
        )


def pass_point(name, webhook):
    """Take a moment, and end the process if the event is the first to ask for that at this point."""
    time.sleep(random.random() * 0.02)
    if RELEASE == "current" and webhook.data["kill_at"] == name:
        with suppress(FileExistsError):
            Path(FOLDER, name).touch(exist_ok=False)
            os.kill(os.getpid(), signal.SIGKILL)


def credit_sales(webhook):
    credit("sales", webhook)
    pass_point("before_commit", webhook)
    transaction.on_commit(lambda: pass_point("after_commit", webhook), using=ALIAS, robust=True)


@transaction.atomic(using=ALIAS)
def credit_tax(webhook):
    pass_point("between_handlers", webhook)
    credit("tax", webhook)


def credit_bonus(webhook):
    credit("bonus", webhook)
    if webhook.attempt <= webhook.data["failures"]:
        raise ConnectionError


def credit_slowly(webhook):
    Path(FOLDER, "started").touch()
    time.sleep(6)
    credit("sales", webhook)


def credit_and_hang(webhook):
    """Hold the account's row lock until the test lets the handlers continue."""
    for book in ("sales", "tax", "bonus"):
        credit(book, webhook)
    Path(FOLDER, "hung").touch()
    while not Path(FOLDER, "continue").exists():
        time.sleep(0.05)


def create_customer(webhook):
    with connections[ALIAS].cursor() as cursor:
        cursor.execute("SELECT FROM customer WHERE name = %s", [webhook.data["name"]])
        is_new = not cursor.rowcount
        time.sleep(0.5 if is_new else 0.01)
        if is_new:
            cursor.execute("INSERT INTO customer VALUES (%s)", [webhook.data["name"]])


def register(release):
    """The outdated release lacks one handler."""
    for handler in (credit_sales, credit_tax, credit_bonus):
        if release == "current" or handler is not credit_tax:
            webhook_handler("github", "payment")(handler)
    webhook_handler("github", "slow")(credit_slowly)
    webhook_handler("github", "flood")(credit_and_hang)
    webhook_handler("shopify", lock=lambda webhook: webhook.data["name"])(create_customer)


if RELEASE:
    register(RELEASE)
    shutdown.get_drain_seconds = lambda: 1.0
