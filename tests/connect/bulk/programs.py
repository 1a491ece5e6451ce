"""Random programs that use every kind of write."""

import random
from contextlib import suppress

from asgiref.sync import async_to_sync
from django.db import transaction
from django.db.models import F, Q

from webhooks_app import emit

from .models import (
    Account,
    Board,
    Cafe,
    Card,
    Column,
    Dish,
    Label,
    Member,
    Offer,
    Place,
    Team,
    Vote,
)
from .receiver import (
    PLACE_RELATIONS,
    CafeSerializer,
    CardSerializer,
    PlaceSerializer,
)

Link = Place.labels.through


class Rollback(Exception):
    pass


class Program:
    """Random writes in nested blocks, some of which are rolled back. `kinds` has the writes that ran."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.kinds = set()

    def run(self, nesting=0):
        if nesting < 2 and self.random.random() < 0.25:
            with suppress(Rollback), transaction.atomic():
                for _ in range(self.random.randint(1, 4)):
                    self.run(nesting + 1)
                    if self.random.random() < 0.2:
                        emit("explicit", {})
                if self.random.random() < 0.25:
                    raise Rollback
            return
        writes = self.list_writes()
        kind = self.random.choice(sorted(writes.keys() - self.kinds or writes))
        self.kinds.add(kind)
        writes[kind]()

    def name(self):
        return self.random.choice("abc")

    def pick(self, model, **defaults):
        """Return a row, and keep a few in the table."""
        rows = list(model.objects.order_by("pk"))
        if len(rows) < 3:
            values = {name: build() for name, build in defaults.items()}
            rows.append(model.objects.create(name=self.name(), **values))
        return self.random.choice(rows)

    def some(self, model):
        return model.objects.annotate(parity=F("pk") % 2).filter(parity=self.random.randrange(2))

    def change_each(self, model, **values):
        rows = list(model.objects.order_by("pk"))
        for row in rows:
            for name, choices in values.items():
                setattr(row, name, self.random.choice([getattr(row, name), *choices]))
        model.objects.bulk_update(rows, values, batch_size=self.random.choice([None, 2]))


def save(row, **values):
    vars(row).update(values)
    row.save()


class ShopProgram(Program):
    def list_writes(self):
        team = self.pick(Team)
        account = self.pick(Account, team=lambda: team)
        self.pick(Cafe, account=lambda: account)
        place = self.pick(Place, account=lambda: account)
        offer = self.pick(Offer)
        label = self.pick(Label)
        dish = self.pick(Dish, place=lambda: place, offer=lambda: offer)
        name = self.name()
        places = self.some(Place)

        def build_places():
            return [Place(account=account, name=name, code=code) for code in self.random.sample(range(4), 2)]

        return {
            "update": lambda: places.update(name=name),
            "update with an expression": lambda: places.update(rank=F("rank") + F("parity")),
            "update of an unread column": lambda: places.update(views=F("views") + 1),
            "update with a join": lambda: Place.objects.filter(dishes__name=name).update(rank=7, offer=offer),
            "asynchronous update": lambda: async_to_sync(places.aupdate)(name=name, offer=offer),
            "move": lambda: places.update(account=account),
            "move by a manager": lambda: account.places.add(place),
            "move of the account": lambda: self.some(Account).update(team=team),
            "update of a child": lambda: self.some(Cafe).update(seats=F("seats") + 1, name=name),
            "move of a child": lambda: self.some(Cafe).update(account=account),
            "save of a parent": lambda: save(place, name=name, account_id=account.pk),
            "bulk update": lambda: self.change_each(Place, name="abc", account=[account], offer=[offer]),
            "bulk create": lambda: Place.objects.bulk_create([Place(account=account, name=name)]),
            "ignored conflicts": lambda: Place.objects.bulk_create(build_places(), ignore_conflicts=True),
            "upsert": lambda: Place.objects.bulk_create(
                build_places(),
                update_conflicts=True,
                unique_fields=["code"],
                update_fields=["name", "account"],
            ),
            "update of dishes": lambda: self.some(Dish).update(name=name, stock=F("stock") + 1),
            "move of dishes": lambda: self.some(Dish).update(place=place),
            "bulk move of dishes": lambda: self.change_each(Dish, place=[place], name="ab"),
            "set of dishes": lambda: place.dishes.set([dish]),
            "new dishes": lambda: Dish.objects.bulk_create(Dish(place=place, offer=offer) for _ in range(2)),
            "upsert of dishes": lambda: Dish.objects.bulk_create(
                [Dish(pk=dish.pk, place=place, name=name)],
                update_conflicts=True,
                unique_fields=["pk"],
                update_fields=["place", "name"],
            ),
            "deletion of dishes": self.some(Dish).delete,
            "cleared offer": offer.dish_set.clear,
            "update of shared rows": lambda: self.some(Account).update(name=name, logins=F("logins") + 1),
            "renamed labels": lambda: self.some(Label).update(name=name),
            "added label": lambda: place.labels.add(label),
            "new links": lambda: Link.objects.bulk_create(
                [Link(place=row, label=label) for row in places], ignore_conflicts=True
            ),
            "moved links": lambda: (
                Link.objects.filter(pk__in=self.some(Link).values("pk")[:1])
                .exclude(Q(label__places=place))
                .update(place=place)
            ),
            "deleted links": self.some(Link).delete,
            "deleted offer": offer.delete,
            "deleted team": team.delete,
            "deleted places": Place.objects.filter(name=name).delete,
        }


class BoardProgram(Program):
    def list_writes(self):
        board = self.pick(Board)
        column = self.pick(Column, board=lambda: board)
        member = self.pick(Member)
        card = self.pick(Card, column=lambda: column, assignee=lambda: member)
        self.pick(Vote, card=lambda: card, member=lambda: member)
        return {
            "new cards": lambda: Card.objects.bulk_create(
                Card(column=column, parent=card, assignee=member, name=self.name()) for _ in range(2)
            ),
            "new vote": lambda: card.votes.create(member=member),
            "move of cards": lambda: self.some(Card).update(column=column),
            "move of columns": lambda: self.some(Column).update(board=board),
            "deleted board": board.delete,
            "deleted columns": self.some(Column).delete,
            "deleted card": card.delete,
            "deleted member": member.delete,
            "deleted members": self.some(Member).delete,
        }


CONNECTIONS = {
    "places": (ShopProgram, Place, PlaceSerializer, PLACE_RELATIONS, "account.team_id"),
    "cafes": (ShopProgram, Cafe, CafeSerializer, PLACE_RELATIONS, "account.team_id"),
    "cards": (BoardProgram, Card, CardSerializer, ["votes"], "column.board_id"),
}
