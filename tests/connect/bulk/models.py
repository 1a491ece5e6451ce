"""Models for bulk writes, inheritance and the database's own cascades, in a registry of their own."""

from django.apps.registry import Apps
from django.db import models
from django.db.models.functions import Lower

registry = Apps(["tests.connect.bulk"])


class Base(models.Model):
    name = models.CharField(max_length=40, default="")

    class Meta:
        abstract = True
        app_label = "bulk"
        apps = registry


class Team(Base):
    pass


class Account(Base):
    team = models.ForeignKey(Team, models.SET_NULL, null=True)
    logins = models.IntegerField(default=0)


class Label(Base):
    pass


class Offer(Base):
    pass


def get_no_offer():
    """With a function, Django loads the rows and updates them without a queryset."""


class Place(Base):
    account = models.ForeignKey(Account, models.CASCADE, related_name="places")
    offer = models.ForeignKey(Offer, models.SET(get_no_offer), null=True)
    labels = models.ManyToManyField(Label, related_name="places")
    code = models.IntegerField(null=True, unique=True)
    rank = models.IntegerField(default=0)
    views = models.IntegerField(default=0)


class Cafe(Place):
    seats = models.IntegerField(default=0)

    class Meta(Base.Meta):
        pass


class Dish(Base):
    place = models.ForeignKey(Place, models.CASCADE, related_name="dishes")
    offer = models.ForeignKey(Offer, models.SET_NULL, null=True)
    stock = models.IntegerField(default=0)


class Member(Base):
    pass


class Board(Base):
    pass


class Column(Base):
    board = models.ForeignKey(Board, models.DB_CASCADE)


class Card(Base):
    column = models.ForeignKey(Column, models.DB_CASCADE)
    parent = models.ForeignKey("self", models.DB_CASCADE, null=True)
    assignee = models.ForeignKey(Member, models.DB_SET_NULL, null=True)


class Vote(Base):
    card = models.ForeignKey(Card, models.DB_CASCADE, related_name="votes")
    member = models.ForeignKey(Member, models.DB_CASCADE)


class Site(Base):
    key = models.CharField(primary_key=True, max_length=10)
    host = models.GeneratedField(
        expression=Lower("name"), output_field=models.CharField(max_length=40), db_persist=True
    )
    score = models.FloatField(default=0.0)
    visits = models.IntegerField(default=0)
    saved_at = models.DateTimeField(auto_now=True)


class LowercaseField(models.CharField):
    def pre_save(self, model_instance, add):
        return getattr(model_instance, self.attname).lower()


class Host(Base):
    domain = LowercaseField(max_length=40, unique=True)
    email = models.CharField(max_length=40)
    login = models.GeneratedField(
        expression=Lower("email"), output_field=models.CharField(max_length=40), db_persist=True, unique=True
    )


class Seat(Base):
    pk = models.CompositePrimaryKey("row", "number")
    row = models.IntegerField()
    number = models.IntegerField()
    price = models.IntegerField(default=0)
