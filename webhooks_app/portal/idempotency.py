"""Protection against duplicate form submissions, such as a double click or a reload."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Final

from django.db import IntegrityError, transaction
from django.http import HttpRequest

from .. import conf
from ..actions.access.actor import Actor
from ..db import transactions
from ..exceptions import ActionError, Conflict
from ..models import IdempotencyRecord
from .visit import get_account

# The hidden input that holds a random token, which is new each time a page is rendered.
FIELD_NAME: Final = "once"
TOKEN_LIFETIME: Final = timedelta(days=1)


@contextmanager
def submit_once(request: HttpRequest, actor: Actor) -> Iterator[None]:
    """Run the block at most once per form token, and raise Conflict for a duplicate.

    If the block raises ActionError, the token is released so that the form can be submitted again.
    """
    token, alias = request.POST.get(FIELD_NAME, "")[:64], conf.current().DATABASE
    if not token:
        yield
        return
    now = transactions.db_now(alias)
    row = IdempotencyRecord(
        # The actor's ID can change when the session is renewed, which the form outlives.
        caller=get_account(actor).digest,
        key=f"portal:{token}",
        method="POST",
        path=request.path[:512],
        state=IdempotencyRecord.State.COMPLETED,
        started_at=now,
        expires_at=now + TOKEN_LIFETIME,
    )
    try:
        with transaction.atomic(using=alias):
            row.save(using=alias, force_insert=True)
    except IntegrityError:
        # The first request may have crashed before it finished, so the user is asked to check the result.
        raise Conflict("this form has already been submitted", code="sent_already") from None
    try:
        yield
    except ActionError:
        row.delete(using=alias)
        raise
