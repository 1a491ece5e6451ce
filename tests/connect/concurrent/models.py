"""Orders with a long path to their tenant, shared rows and grandchildren, in a registry of their own."""

from django.apps.registry import Apps
from django.db import models

registry = Apps(["tests.connect.concurrent"])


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
