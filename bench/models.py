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


class Label(models.Model):
    """A row that a shop's orders share."""

    name = models.CharField(max_length=40)

    def __str__(self) -> str:
        return self.name


class AbstractPurchase(models.Model):
    """A shop's order, with 15 fields and a many-to-many field."""

    account = models.CharField(max_length=40, default="acme")
    number = models.CharField(max_length=40, default="2027-000123")
    status = models.CharField(max_length=20, default="open")
    currency = models.CharField(max_length=3, default="EUR")
    total = models.DecimalField(max_digits=10, decimal_places=2, default=0)
    tax = models.DecimalField(max_digits=10, decimal_places=2, default=0)
    email = models.EmailField(default="buyer@example.com")
    street = models.CharField(max_length=100, default="1 Example Street")
    city = models.CharField(max_length=100, default="Example City")
    country = models.CharField(max_length=2, default="DE")
    note = models.TextField(default="Leave the parcel at the door.")
    is_gift = models.BooleanField(default=False)
    placed_at = models.DateTimeField(auto_now_add=True)
    updated_at = models.DateTimeField(auto_now=True)
    labels = models.ManyToManyField(Label)

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return self.number


class AbstractItem(models.Model):
    """A line of such an order."""

    sku = models.CharField(max_length=40)
    quantity = models.IntegerField(default=1)
    price = models.DecimalField(max_digits=10, decimal_places=2, default=10)

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return self.sku


class PlainPurchase(AbstractPurchase):
    """An order that is not connected."""


class PlainItem(AbstractItem):
    """A line of an order that is not connected."""

    order = models.ForeignKey(PlainPurchase, models.CASCADE, related_name="lines")


class Purchase(AbstractPurchase):
    """A connected order."""


class Item(AbstractItem):
    """A line of a connected order."""

    order = models.ForeignKey(Purchase, models.CASCADE, related_name="lines")


class Queue(models.Model):
    """A consumer of the plain views in `bench.plain_queue`."""

    token = models.CharField(max_length=100, unique=True)

    def __str__(self) -> str:
        return f"Queue {self.pk}"


class QueuedMessage(models.Model):
    """A message for such a consumer."""

    queue = models.ForeignKey(Queue, models.CASCADE)
    body = models.TextField()
    due_at = models.DateTimeField(auto_now_add=True)
    is_done = models.BooleanField(default=False)

    class Meta:
        indexes = [models.Index(fields=["queue", "id"], name="bench_open", condition=models.Q(is_done=False))]

    def __str__(self) -> str:
        return f"Message {self.pk}"
