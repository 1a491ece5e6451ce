"""Stream deliveries or attempts as a file download, for the portal, the admin and the API.

Each download holds an export slot. The slots limit how many exports can run concurrently.
"""

from codecs import BOM_UTF8
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db.models import QuerySet
from django.http import StreamingHttpResponse
from django.utils import timezone

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.export_slots import ExportSlot
from ..core.text.export_formats import CSV, MEDIA_TYPES, Row, encode_header, encode_rows
from ..core.text.texts import translatable
from ..db import transactions
from ..db.chunks import ChunkPlan, plan_chunks
from ..exceptions import InvalidRequest
from ..models import Attempt, Delivery
from .export_tables import TABLES

COUNT_TIMEOUT_SECONDS: Final = 25.0


class _ExportResponse(StreamingHttpResponse):
    """A download that holds an export slot until it ends or the client disconnects."""

    slot: ExportSlot

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Read one chunk at a time under ASGI, where Django would load the whole file into memory."""
        if self.is_async:  # Middleware has replaced the content.
            async for part in super().__aiter__():
                yield part
            return
        chunks = iter(self)
        try:
            while (chunk := await sync_to_async(lambda: next(chunks, None))()) is not None:
                yield chunk
        finally:  # Django does not close the response after an ASGI client disconnects.
            await sync_to_async(self.slot.release)()

    def close(self) -> None:
        """Release the slot."""
        self.slot.release()
        super().close()


def select_attempts(deliveries: QuerySet[Delivery]) -> QuerySet[Attempt]:
    """Return the attempts of these deliveries."""
    return Attempt.objects.filter(delivery__in=deliveries.order_by().values("pk"))


def stream_export(
    actor: Actor,
    rows: QuerySet[Any],
    file_format: str,
    *,
    for_spreadsheet: bool = False,
    last_rows: Sequence[Row] = (),
) -> StreamingHttpResponse:
    """Return a download of deliveries or attempts, newest first.

    Args:
        rows: The rows to export. The caller must check that the actor may list them.
        for_spreadsheet: Start a CSV file with a byte order mark, without which Excel misreads UTF-8.
        last_rows: Rows to append, with the table's columns.

    Raises:
        InvalidRequest: The format is unknown, or there are more than MAX_EXPORT_ROWS rows.
        TooManyRequests: Too many exports are in progress.
    """
    if file_format not in MEDIA_TYPES:
        raise InvalidRequest([("format", translatable("The format must be csv or jsonl."))])
    table, slot = TABLES[rows.model], ExportSlot(actor)
    slot.acquire()
    try:
        plan = _plan_export(rows)
    except BaseException:
        slot.release()
        raise

    def generate() -> Iterator[bytes]:
        prefix = BOM_UTF8 if for_spreadsheet and file_format == CSV else b""
        yield prefix + encode_header(file_format, table.columns)
        for chunk in table.read(actor, rows, plan):
            slot.acquire()  # Renew the slot, which would otherwise expire during a long download.
            yield encode_rows(file_format, table.columns, chunk)
        if last_rows:
            yield encode_rows(file_format, table.columns, last_rows)

    response = _ExportResponse(generate(), content_type=f"{MEDIA_TYPES[file_format]}; charset=utf-8")
    response.slot = slot
    filename = f"{table.name}-{timezone.now():%Y%m%d-%H%M%S}.{file_format}"
    response["Content-Disposition"] = f'attachment; filename="{filename}"'
    response["X-Content-Type-Options"] = "nosniff"
    return response


def _plan_export(rows: QuerySet[Any]) -> ChunkPlan:
    """Count the rows before the download starts, so that the size limit never truncates a file."""
    limit = conf.current().MAX_EXPORT_ROWS
    try:
        with transactions.statement_timeout(rows.db, COUNT_TIMEOUT_SECONDS):
            plan = plan_chunks(rows, limit + 1)
    except transactions.StatementTimeout:
        message = translatable("Selecting the rows took too long. Export one endpoint at a time.")
        raise InvalidRequest([("", message)]) from None
    if plan.total > limit:
        message = translatable(
            "An export can have at most {limit} rows. Choose a shorter time range.", limit=limit
        )
        raise InvalidRequest([("", message)])
    return plan
