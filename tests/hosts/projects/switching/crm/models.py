from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID

from django.db import models


class Contract(models.Model):
    title = models.CharField(max_length=40, default='Café "😊"')
    price = models.DecimalField(max_digits=8, decimal_places=2, default=Decimal("10.50"))
    signed_at = models.DateTimeField(default=datetime(2020, 1, 2, 3, 4, 5, 678901, UTC))
    term = models.DurationField(default=timedelta(days=30))
    reference = models.UUIDField(default=UUID(int=7))
    details = models.JSONField()
    modified_at = models.DateTimeField(auto_now=True)
    parent = models.ForeignKey("self", models.SET_NULL, null=True)
    related = models.ManyToManyField("self")

    def __str__(self):
        return self.title


def public(contract):
    return {"title": contract.title, "price": contract.price}
