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


class Invoice(models.Model):
    """A row that is passed to `connect_model()`."""

    name = models.CharField(max_length=100)
    number = models.IntegerField(default=0)
    total = models.DecimalField(max_digits=10, decimal_places=2)
    placed_at = models.DateTimeField()

    def __str__(self) -> str:
        return self.name


class Cart(models.Model):
    """A connected row whose data includes its lines."""

    def __str__(self) -> str:
        return f"Cart {self.pk}"


class Line(models.Model):
    """A child row of a cart."""

    cart = models.ForeignKey(Cart, models.CASCADE, related_name="lines")
    number = models.IntegerField()

    def __str__(self) -> str:
        return f"Line {self.number}"
