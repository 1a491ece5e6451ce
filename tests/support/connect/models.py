"""Models with every kind of relation and inheritance, in a registry that other tests do not see."""

from decimal import Decimal
from uuid import uuid4

from django.apps.registry import Apps
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import models

registry = Apps(["tests.support.connect"])


class Base(models.Model):
    name = models.CharField(max_length=40, default="")

    class Meta:
        abstract = True
        app_label = "connect"
        apps = registry


class Tag(Base):
    pass


class Topic(Base):
    """One test defines a proxy of it, which stays registered. Other tests must not use it."""


class Coupon(Base):
    uses = models.IntegerField(default=0)
    used_at = models.DateTimeField(auto_now=True)
    details = models.JSONField(default=dict)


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


class Part(Base):
    id = models.UUIDField(primary_key=True, default=uuid4)
    order = models.ForeignKey(Order, models.CASCADE)


class Box(Base):
    code = models.CharField(primary_key=True, max_length=10)


class Item(Base):
    box = models.ForeignKey(Box, models.CASCADE)


class Seal(Base):
    code = models.CharField(primary_key=True, max_length=10, db_default="generated")
    box = models.ForeignKey(Box, models.CASCADE)


class Option(Base):
    line = models.ForeignKey(Line, models.CASCADE)


class Invoice(Base):
    order = models.OneToOneField(Order, models.CASCADE)


class Gift(Order):
    class Meta(Base.Meta):
        pass


class Note(Base):
    """It can outlive its order."""

    order = models.ForeignKey(Order, models.DO_NOTHING, db_constraint=False, related_name="+")


class Remark(Base):
    """It can outlive its line, and that line's order."""

    line = models.ForeignKey(Line, models.DO_NOTHING, db_constraint=False, related_name="+")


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


class Scan(Base):
    file = models.FileField()


class Revision(Base):
    """Its `save()` accepts any further argument, and stores the argument's name."""

    previous = models.ForeignKey("self", models.CASCADE, null=True)

    def save(self, *, force_insert=False, using=None, **options):
        self.name = "".join(options)
        super().save(force_insert=force_insert, using=using)


class Tracker:
    """A field tracker that, like those of packages, refers to its instance and is reset in place."""

    def __init__(self, instance):
        self.instance = instance
        self.saved = {}
        self.reset()

    def reset(self):
        self.saved.update(name=self.instance.name)

    def list_changes(self):
        return {name: value for name, value in self.saved.items() if getattr(self.instance, name) != value}


class Page(Base):
    """Like a django-modelcluster model, it keeps its sections in memory and stores them after its row."""

    is_live = models.BooleanField(default=True)

    def __init__(self, *args, **kwargs):
        self._cluster_related_objects = {}
        super().__init__(*args, **kwargs)

    def save(self, *args, update_fields=None, **kwargs):
        if self.name == "with defaults":
            self.texts = ["default"]
        super().save(*args, update_fields=update_fields, **kwargs)
        if update_fields is None and "sections" in self._cluster_related_objects:
            self.sections.all().delete()
            for section in self._cluster_related_objects["sections"]:
                self.sections.create(name=section.name)

    @property
    def texts(self):
        sections = self._cluster_related_objects.get("sections", self.sections.all())
        return sorted(section.name for section in sections)

    @texts.setter
    def texts(self, names):
        self._cluster_related_objects["sections"] = [Section(name=name) for name in names]


class Section(Base):
    page = models.ForeignKey(Page, models.CASCADE, related_name="sections")


class Comment(Base):
    content_type = models.ForeignKey(ContentType, models.DO_NOTHING, db_constraint=False, related_name="+")
    object_id = models.IntegerField()
    parent = GenericForeignKey()


class Ticket(Base):
    comments = GenericRelation(Comment)
