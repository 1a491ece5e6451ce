"""The audit log at /v1/audit."""

from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.visible import owners_of, visible_audit
from ...db.keyset import look_at_each, look_at_most
from ...models import AuditEntry
from ..schema import Operation
from ..serializers import events as serializers
from .base import ApiViewSet


@extend_schema(tags=["Audit"])
class AuditViewSet(ApiViewSet):
    """List audit log entries."""

    @Operation(
        "listAudit", staff=("view_auditentry",), query=serializers.AuditQuery, response=serializers.AuditEntry
    )
    def list(self, request: Request) -> Response:
        """List the audit log."""
        actor, rows = self.actor, AuditEntry.objects.using(conf.current().DATABASE)
        owners = owners_of(actor)
        self.paginator.part = (
            look_at_each(AuditEntry, owners, "id", is_filtered=bool(self.filters))
            if owners
            else look_at_most(rows, "pk")
        )
        found = self.paginate_queryset(visible_audit(actor).filter(**self.filters))
        return self.respond_with_page(found, operator=actor.is_operator)
