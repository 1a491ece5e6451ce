"""An application model. The cost of inserting it is the baseline for `emit()`."""

from django.db import models


class Order(models.Model):
    """A row of typical size."""

    name = models.CharField(max_length=100)
    number = models.IntegerField(default=0)
    status = models.CharField(max_length=40, default="new")
    currency = models.CharField(max_length=40, default="EUR")
    note = models.TextField()
    placed_at = models.DateTimeField()

    def __str__(self) -> str:
        return self.name
