"""A customer with every kind of relation. Each related object has items."""

from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import models


class Named(models.Model):
    name = models.CharField(max_length=40)

    class Meta:
        abstract = True


class Plan(Named):
    pass


class Discount(Named):
    parent = models.OneToOneField(Plan, models.CASCADE)


class Card(Named):
    pass


class Source(Named):
    pass


class Tag(Named):
    pass


class Note(Named):
    content_type = models.ForeignKey(ContentType, models.CASCADE)
    object_id = models.IntegerField()
    parent = GenericForeignKey()


class Customer(Named):
    plan = models.ForeignKey(Plan, models.SET_NULL, null=True)
    card = models.OneToOneField(Card, models.SET_NULL, null=True)
    content_type = models.ForeignKey(ContentType, models.CASCADE, null=True)
    object_id = models.IntegerField(null=True)
    source = GenericForeignKey()
    tags = models.ManyToManyField(Tag)
    notes = GenericRelation(Note)


class Feature(Named):
    pass


class Subscription(Named):
    parent = models.OneToOneField(Customer, models.CASCADE)
    features = models.ManyToManyField(Feature)


class Order(Named):
    parent = models.ForeignKey(Customer, models.CASCADE, related_name="orders")


class Item(Named):
    plan = models.ForeignKey(Plan, models.CASCADE, null=True)
    discount = models.ForeignKey(Discount, models.CASCADE, null=True)
    card = models.ForeignKey(Card, models.CASCADE, null=True)
    source = models.ForeignKey(Source, models.CASCADE, null=True)
    tag = models.ForeignKey(Tag, models.CASCADE, null=True)
    note = models.ForeignKey(Note, models.CASCADE, null=True)
    subscription = models.ForeignKey(Subscription, models.CASCADE, null=True)
    order = models.ForeignKey(Order, models.CASCADE, null=True)

    class Meta:
        default_related_name = "items"
