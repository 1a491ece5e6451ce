"""Send an email so that one recipient's problem does not affect the others.

If no recipient got an email, the caller retries it and can rebuild it. If only some did, the email is stored
as a `DeferredEmail` for the others. The log never has complete addresses or the mail server's text.
"""

import logging
from collections.abc import Callable
from datetime import datetime, timedelta
from smtplib import SMTP, SMTPRecipientsRefused
from typing import Any, Final

from django.core import mail
from django.core.mail.backends import smtp
from django.db.models import Exists, OuterRef

from ...core.monitoring.email_recipients import (
    RETRY_PERIOD,
    is_permanent_rejection,
    is_valid_recipient,
    mask_address,
    normalize_recipient,
)
from ...core.retries.retry import backoff
from ...db.transactions import db_now
from ...models import DeferredEmail, Endpoint

logger = logging.getLogger("webhooks_app.alerts")

TIMEOUT_SECONDS: Final = 10.0
MIN_RETRY_SECONDS: Final = 300
MAX_RETRY_SECONDS: Final = 7_200
MAX_RETRIES_PER_RUN: Final = 20

# The SMTP code and text for each rejected recipient.
type Rejections = dict[str, tuple[int, bytes]]


def send_email(message: mail.EmailMessage, endpoint: Endpoint | None = None) -> None:
    """Send an alert, or an email to the owner of `endpoint`. Raise an exception if it must be sent again."""
    audience = "the operators" if endpoint is None else f"the owner of endpoint {endpoint.public_id}"
    if endpoint is not None:  # The email about an earlier stage must not arrive after this one.
        DeferredEmail.objects.filter(endpoint_id=endpoint.pk).delete()
    message.to = [normalize_recipient(address) for address in message.to if _check_address(address, audience)]
    # Mail clients decode `=?…?=` (RFC 2047), which could bring back line breaks and overrides.
    message.subject = str(message.subject).replace("=?", "= ?")
    if not message.to:
        return
    try:
        deferred = _select_deferred(_send(message), audience)
    except SMTPRecipientsRefused as error:
        if _select_deferred(error.recipients, audience):
            raise
        return
    if deferred:
        now = db_now()
        DeferredEmail.objects.create(
            endpoint_id=endpoint.pk if endpoint else None,
            audience=audience,
            recipients=deferred,
            content={
                "subject": message.subject,
                "body": message.body,
                "headers": message.extra_headers,
                "alternatives": [list(part) for part in getattr(message, "alternatives", ())],
            },
            created_at=now,
            due_at=now + timedelta(seconds=MIN_RETRY_SECONDS),
        )


def retry_deferred_emails(*, to_owners: bool, should_stop: Callable[[], bool] = lambda: False) -> None:
    """Retry the owner emails or the alerts that are due. Workers can call this concurrently."""
    now = db_now()
    existing = Endpoint.objects.filter(pk=OuterRef("endpoint_id"), deleted_at=None)
    due = DeferredEmail.objects.filter(endpoint_id__isnull=not to_owners, due_at__lte=now)
    rows = due.annotate(has_endpoint=Exists(existing)).order_by("due_at")
    for row in rows[:MAX_RETRIES_PER_RUN]:
        if should_stop():
            return
        if to_owners and not row.has_endpoint:
            row.delete()
        elif now - row.created_at >= RETRY_PERIOD:
            row.delete()
            addresses = ", ".join(map(mask_address, row.recipients))
            logger.error("An email to %s is no longer retried for %s.", row.audience, addresses)
        elif not _retry(row, now):
            return  # The other emails would also wait for the mail server.


def _retry(row: DeferredEmail, now: datetime) -> bool:
    """Send an email unless another worker has claimed it. Return False if the mail server has failed."""
    elapsed_seconds = (now - row.created_at).total_seconds()
    wait = backoff(elapsed_seconds, minimum=MIN_RETRY_SECONDS, maximum=MAX_RETRY_SECONDS)
    stored = DeferredEmail.objects.filter(pk=row.pk)
    if not stored.filter(due_at=row.due_at).update(due_at=now + timedelta(seconds=wait)):
        return True
    try:
        rejections = _send(mail.EmailMultiAlternatives(to=row.recipients, **row.content))
    except SMTPRecipientsRefused as error:
        rejections = {**dict.fromkeys(row.recipients, (421, b"")), **error.recipients}
    except Exception as error:  # Log only the type. An email backend's error can contain a password.
        logger.warning("Could not email %s (%s). It will be retried.", row.audience, type(error).__name__)
        return False
    if deferred := _select_deferred(rejections, row.audience):
        stored.update(recipients=deferred)
    else:
        stored.delete()
    return True


def _check_address(address: object, audience: str) -> bool:
    is_valid = is_valid_recipient(address)
    if not is_valid:
        logger.warning(
            "Skipped a recipient of an email to %s: %s is not a valid email address.",
            audience,
            mask_address(address),
        )
    return is_valid


def _select_deferred(rejections: Rejections, audience: str) -> list[str]:
    """Log the rejected recipients, and return those that are worth a retry."""
    deferred = []
    for address, (code, text) in rejections.items():
        is_permanent = is_permanent_rejection(code, text)
        logger.log(
            logging.ERROR if is_permanent else logging.WARNING,
            "The mail server rejected %s (%s) as a recipient of an email to %s. %s",
            mask_address(address),
            code,
            audience,
            "Check the address." if is_permanent else "It will be retried.",
        )
        if not is_permanent:
            deferred.append(address)
    return deferred


def _send(message: mail.EmailMessage) -> Rejections:
    """Send a message through the project's email backend, with a timeout."""
    mailer: Any = mail.mailers.default
    if getattr(mailer, "timeout", TIMEOUT_SECONDS) is None:
        mailer.timeout = TIMEOUT_SECONDS  # By default, Django waits indefinitely.
    if not isinstance(mailer, smtp.EmailBackend):
        mailer.send_messages([message])
        return {}
    with mailer:
        rejections = _collect_rejections(mailer.connection) if mailer.connection else {}
        mailer.send_messages([message])
    return rejections


def _collect_rejections(connection: SMTP) -> Rejections:
    """Return a dictionary that collects the results of `sendmail()`, which Django's backend discards."""
    rejections: Rejections = {}
    sendmail = connection.sendmail

    def send_and_collect(*args: Any, **kwargs: Any) -> Rejections:
        rejections.update(sendmail(*args, **kwargs))
        return rejections

    connection.sendmail = send_and_collect  # type: ignore[method-assign]
    return rejections
