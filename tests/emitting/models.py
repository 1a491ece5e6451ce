"""Models with every kind of relation and inheritance, in a registry that other tests do not see."""

from decimal import Decimal

from django.apps.registry import Apps
from django.db import models

registry = Apps(["tests.emitting"])


class Base(models.Model):
    name = models.CharField(max_length=40, default="")

    class Meta:
        abstract = True
        app_label = "emitting"
        apps = registry


class Tag(Base):
    pass


class Coupon(Base):
    pass


class Order(Base):
    coupon = models.ForeignKey(Coupon, models.SET_NULL, null=True)
    total = models.IntegerField(default=0)
    tags = models.ManyToManyField(Tag, related_name="orders")
    labels = models.ManyToManyField(Tag, through="Label", related_name="+")
    similar = models.ManyToManyField("self")


class Label(Base):
    order = models.ForeignKey(Order, models.CASCADE, related_name="+")
    tag = models.ForeignKey(Tag, models.CASCADE, related_name="+")


class Line(Base):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines", related_query_name="line")


class Option(Base):
    line = models.ForeignKey(Line, models.CASCADE)


class Invoice(Base):
    order = models.OneToOneField(Order, models.CASCADE)


class Gift(Order):
    class Meta(Base.Meta):
        pass


class RushOrder(Order):
    class Meta(Base.Meta):
        proxy = True


class Payment(Base):
    amount = models.DecimalField(max_digits=8, decimal_places=2, default=Decimal("1.00"))
    count = models.IntegerField(default=1)
    paid_at = models.DateTimeField(null=True)
    details = models.JSONField(default=dict)


class Price(Base):
    euros = models.IntegerField()
    cents = models.GeneratedField(
        expression=models.F("euros") * 100, output_field=models.IntegerField(), db_persist=True
    )
