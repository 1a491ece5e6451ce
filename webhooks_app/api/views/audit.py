"""The audit log at /v1/audit."""

from functools import partial

from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ...actions.access.visible import get_visible_owners, visible_audit
from ...actions.deliveries.periods import Period
from ...db.keyset import find_previous_key, limit_scan, limit_scan_per_owner, skip_other_periods
from ...db.time_keys import find_key_range
from ...models import AuditEntry
from ..schema import Operation
from ..serializers import events as serializers
from .base import ApiViewSet


@extend_schema(tags=["Audit"])
class AuditViewSet(ApiViewSet):
    """List audit log entries."""

    @Operation(
        "listAudit",
        staff_permissions=("view_auditentry",),
        query=serializers.AuditQuery,
        response=serializers.AuditEntry,
    )
    def list(self, request: Request) -> Response:
        """List the audit log."""
        actor, rows = self.actor, AuditEntry.objects.all()
        owner_ids_by_column = get_visible_owners(actor)
        # The mapping is empty for the platform, and for a partner with too many tenants to scan separately.
        limiter = (
            limit_scan_per_owner(AuditEntry, owner_ids_by_column, "id", is_filtered=bool(self.filters))
            if owner_ids_by_column
            else limit_scan(rows, "pk")
        )
        period = Period(
            since=self.filters.get("created_at__gte"), until=self.filters.get("created_at__lt"), due_by=None
        )
        if period.since or period.until:
            keys = find_key_range(rows.db, AuditEntry, period.since, period.until)
            in_period = rows.filter(keys.build_filter(), period.build_range_filter("created_at"))
            find_previous = partial(find_previous_key, in_period)
            limiter = skip_other_periods(limiter, find_previous, "pk", has_until=bool(period.until))
        self.paginator.scan_limiter = limiter
        page = self.paginate_queryset(visible_audit(actor).filter(**self.filters))
        return self.respond_with_page(page, is_operator=actor.is_operator)
