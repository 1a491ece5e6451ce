"""Orders with a long path to their tenant, shared rows and grandchildren, in a registry of their own."""

from contextvars import ContextVar
from dataclasses import dataclass

from django.apps.registry import Apps
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import models

registry = Apps(["tests.connect.concurrent"])
scope = ContextVar("scope")


class Base(models.Model):
    name = models.CharField(max_length=40, default="")

    class Meta:
        abstract = True
        app_label = "concurrent"
        apps = registry
        ordering = ["pk"]


class Region(Base):
    pass


class Organization(Base):
    region = models.ForeignKey(Region, models.CASCADE)


class Customer(Base):
    organization = models.ForeignKey(Organization, models.SET_NULL, null=True)
    email = models.CharField(max_length=40, default="")
    balance = models.IntegerField(default=0)


class Address(Base):
    customer = models.ForeignKey(Customer, models.CASCADE, related_name="addresses")


class Tag(Base):
    pass


class Product(Base):
    pass


class Order(Base):
    customer = models.ForeignKey(Customer, models.CASCADE, related_name="orders")
    tags = models.ManyToManyField(Tag, related_name="orders")
    code = models.IntegerField(null=True, unique=True)


class Line(Base):
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")
    product = models.ForeignKey(Product, models.SET_NULL, null=True)


class Option(Base):
    line = models.ForeignKey(Line, models.CASCADE, related_name="options")


class Proxy:
    proxy = True
    app_label = "concurrent"
    apps = registry


class InternalOrder(Order):
    class Meta(Proxy):
        pass


class ScopedManager(models.Manager):
    def get_queryset(self):
        return super().get_queryset().filter(name=scope.get())


class ScopedOrder(Order):
    objects = ScopedManager()

    class Meta(Proxy):
        pass


class Reseller(Customer):
    """A child model with a primary key of its own."""

    number = models.AutoField(primary_key=True)
    customer = models.OneToOneField(Customer, models.CASCADE, parent_link=True)

    class Meta(Base.Meta):
        pass


class Remark(Base):
    content_type = models.ForeignKey(ContentType, models.DO_NOTHING, db_constraint=False, related_name="+")
    object_id = models.IntegerField()
    parent = GenericForeignKey()


class RemarkedTag(Tag):
    remarks = GenericRelation(Remark)

    class Meta(Proxy):
        pass


@dataclass(frozen=True)
class Code:
    """A value without an order."""

    text: str

    def __str__(self):
        return self.text


class CodeField(models.CharField):
    def from_db_value(self, value, *_):
        return value and Code(value)

    def to_python(self, value):
        return Code(value) if isinstance(value, str) else value

    def get_prep_value(self, value):
        return value and str(value)


class Voucher(Base):
    code = CodeField(primary_key=True, max_length=20)
    reseller = models.ForeignKey(Reseller, models.DO_NOTHING, null=True)
    tag = models.ForeignKey(RemarkedTag, models.DO_NOTHING, null=True)
