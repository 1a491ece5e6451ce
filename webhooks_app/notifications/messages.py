"""Find the recipients of an incident email and render it."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from django.conf import settings
from django.core.mail import EmailMultiAlternatives
from django.template import Context, Engine, TemplateDoesNotExist
from django.template.loader import render_to_string
from django.utils import translation
from django.utils.functional import Promise
from django.utils.module_loading import import_string

from ..conf import current
from ..core.errors.causes import explain_failure
from ..core.monitoring.incidents import Stage
from ..core.monitoring.progress import NOT_POLLED_CAUSE
from ..core.text.trimming import trim
from ..db.transactions import db_now
from ..models import Endpoint, Incident
from ..ops.sample import LatestFailure
from ..ops.signatures import SignatureAdvisor
from ..ops.undelivered.account import load_account
from ..pages.owner_links import build_portal_url, build_verification_url
from ..pages.texts import get_endpoint_names, translated
from ..pages.webhook import describe_disabled_reason, format_capped_count
from . import OwnerContact

logger = logging.getLogger("webhooks_app.alerts")


@contextmanager
def _log_traceback(message: str) -> Iterator[None]:
    """Log an exception with its traceback, and re-raise it.

    `send_owner_emails()` logs only an exception's type, because a mail error can contain a password. That is
    not enough to debug the project's own function or templates, so use this wrapper around them.
    """
    try:
        yield
    except Exception:
        logger.exception(message)
        raise


@_log_traceback('The function in WEBHOOKS["OWNER_EMAILS"] failed or did not return email addresses.')
def load_contact(endpoint: Endpoint) -> OwnerContact:
    """Call the OWNER_EMAILS function, and remove blank and duplicate addresses from its result."""
    result = import_string(current().OWNER_EMAILS or "")(endpoint)
    contact = result if isinstance(result, OwnerContact) else OwnerContact(result)
    emails = [contact.emails] if isinstance(contact.emails, str) else contact.emails or ()
    # A value that is not a string is kept, so that `send_email()` reports it.
    addresses = [trim(str(email)) if isinstance(email, str | Promise) else email for email in emails]
    unique = [address for index, address in enumerate(addresses) if address not in addresses[:index]]
    return replace(contact, emails=list(filter(None, unique)))


@_log_traceback("Could not render the email to a webhook's owner.")
def build_message(
    incident: Incident, stage: Stage, contact: OwnerContact, failure: LatestFailure | None
) -> EmailMultiAlternatives:
    """Render the email for a stage. Without `failure`, it describes the incident's stored failure."""
    endpoint = incident.endpoint
    if failure is None and incident.failure:
        failure = LatestFailure(**incident.failure)
    cause = None
    if stage is Stage.NOT_POLLED:
        cause = NOT_POLLED_CAUSE
    elif failure:
        cause = explain_failure(failure, possessive="Your", url=endpoint.url)
        cause = SignatureAdvisor([endpoint]).advise(cause, endpoint, failure.request)
    needs_code = cause is not None and cause.concerns_signature and stage is not Stage.RECOVERED
    # A project that gives a URL of its own may show the portal elsewhere, such as in a frame.
    verification_url = build_verification_url(endpoint) if needs_code and not contact.portal_url else ""
    account = load_account(endpoint, db_now())
    recover_since = account.recovery_since if stage in (Stage.RECOVERED, Stage.MISSED) else None
    with translation.override(contact.language or settings.LANGUAGE_CODE):
        context = {
            "endpoint": endpoint,
            "name": get_endpoint_names(endpoint).label,
            "product_name": current().PRODUCT_NAME or "",
            "stage": stage.value,
            "started_at": incident.started_at,
            "cause": translated(cause.headline) if cause else "",
            "fix": translated(cause.fix) if cause else "",
            "disabled_reason": describe_disabled_reason(endpoint),
            "portal_url": contact.portal_url or _build_portal_url(endpoint, recover_since),
            "verification_url": verification_url,
            "missed_count": account.missed,
            "has_more_missed": account.has_more_missed,
            "has_later_retries": account.recoverable_retries > 0,
            "pending_count": account.pending,
            "pending_text": format_capped_count(account.pending),
            "has_more_pending": account.has_more_pending,
        }
        # A project's copy of `subject.txt` can treat any stage that it does not know as a recovery.
        subject = _render_text("missed_subject" if stage is Stage.MISSED else "subject", context)
        message = EmailMultiAlternatives(
            subject=" ".join(subject.split()),
            body=_render_text(stage, context).strip() + "\n",
            to=list(contact.emails),
            headers={"Auto-Submitted": "auto-generated"},
        )
        with suppress(TemplateDoesNotExist):
            html = render_to_string(f"webhooks_app/email/{stage}.html", context)
            message.attach_alternative(html, "text/html")
    return message


def _build_portal_url(endpoint: Endpoint, recover_since: datetime | None) -> str:
    """Return the URL of the endpoint's page or recovery form, or "" if the portal has no such URL."""
    if recover_since is None:
        return build_portal_url(endpoint, f"{endpoint.public_id}/")
    query = urlencode({"since": recover_since.isoformat(timespec="seconds")})
    return build_portal_url(endpoint, f"{endpoint.public_id}/recover/?{query}")


def _render_text(name: str, context: dict[str, Any]) -> str:
    template = f"webhooks_app/email/{name}.txt"
    try:
        return render_to_string(template, context)
    except TemplateDoesNotExist:  # The project has no template engine that loads apps' templates.
        return _get_fallback_engine().get_template(template).render(Context(context))


@cache
def _get_fallback_engine() -> Engine:
    directory = Path(__file__).parents[1] / "templates"
    return Engine(dirs=[str(directory)], libraries={"i18n": "django.templatetags.i18n"})
