"""Django without other packages: what a project holds in memory when it saves, and its own soft deletion."""

from django.contrib.contenttypes.fields import GenericForeignKey
from django.contrib.contenttypes.models import ContentType
from django.core.cache import cache
from django.db import models, transaction
from django.db.models.signals import post_delete, post_save, pre_delete
from django.dispatch import receiver

from tests.ecosystem.project.case import Case, Row, load, save
from webhooks_app import suppress_model_events


class Team(models.Model):
    org = models.CharField(max_length=20, default="acme")


class Project(models.Model):
    team = models.ForeignKey(Team, models.CASCADE)
    org = models.CharField(max_length=20, default="acme")
    name = models.CharField(max_length=20, default="apollo")


class Activity(Row):
    target_type = models.ForeignKey(ContentType, models.CASCADE)
    target_id = models.IntegerField()
    target = GenericForeignKey("target_type", "target_id")


@receiver(post_delete, sender=Project)
def log_deletion(instance, **_):
    Activity.objects.create(target=instance)


def delete_the_target(step, notes=None):
    project = Project.objects.create(team=Team.objects.create())
    step("create a row in post_delete", project.delete, notes=notes)


def delete_the_named_target(step):
    delete_the_target(step, notes="apollo")


def delete_the_team(step):
    @transaction.atomic
    def delete():
        Activity.objects.create(target=load(Project))
        load(Team).delete()

    Project.objects.create(team=Team.objects.create())
    step("defer a cascade", delete)


class Member(Row):
    pass


class Profile(models.Model):
    member = models.OneToOneField(Member, models.CASCADE)
    phone = models.CharField(max_length=20)


def update_before_the_profile(step):
    @transaction.atomic
    def create():
        member = Member(pk=1)
        Profile(member=member, phone="old").save()
        member.save()

    @transaction.atomic
    def update():
        member = load(Member)
        member.profile.phone = "new"
        save(member, name="second")
        member.profile.save()

    step("create the profile, then the row", create, notes="old")
    step("update the row, then its profile", update, notes="new")


def create_before_the_profile(step):
    @transaction.atomic
    def create():
        member = Member()
        profile = Profile(member=member, phone="old")
        member.save()
        profile.save()

    step("create the row, then its profile", create, notes="old")


def move_and_delete_the_profile(step):
    @transaction.atomic
    def create():
        profile = load(Profile)
        profile.member = member = Member(pk=2)
        member.save()
        profile.save()

    def update():
        member = load(Member, 2)
        member.profile.delete()
        save(member, name="second")

    with suppress_model_events():
        (first,) = Member.objects.bulk_create([Member()])
    Profile.objects.create(member=first, phone="old")
    step("create the row with a stored profile", create, notes="old")
    step("delete the profile, then update the row", update, notes="no profile")


def update_before_the_loaded_profile(step):
    update_before_the_profile(step)


def update_before_the_related_profile(step):
    update_before_the_profile(step)


class Order(models.Model):
    status = models.CharField(max_length=20, default="open")


class Method(models.Model):
    def label(self):
        return "method"


class Card(Method):
    def label(self):
        return "card"


class Payment(Row):
    order = models.ForeignKey(Order, models.CASCADE, null=True)
    method = models.ForeignKey(Method, models.CASCADE, null=True)


def pay_before_the_order(step):
    @transaction.atomic
    def pay():
        order.status = "paid"
        Payment.objects.create(order=order)
        order.save()

    order = Order.objects.create()
    step("create the row, then save its order", pay, notes="paid")


def pay_before_the_loaded_order(step):
    pay_before_the_order(step)


def pay_with_a_child_model(step):
    step("create", lambda: Payment.objects.create(method=Card.objects.create()), notes="card")


def describe_payment(payment):
    return payment.order.status if payment.order else payment.method.label()


class Tag(models.Model):
    text = models.CharField(max_length=20)


class Cart(Row):
    tags = models.ManyToManyField(Tag)


class Item(models.Model):
    cart = models.ForeignKey(Cart, models.CASCADE)
    sku = models.CharField(max_length=20)


def describe_cart(cart):
    return {
        "items": [item.sku for item in getattr(cart, "_items", [])],
        "previous tags": [tag.text for tag in getattr(cart, "_before", {}).get("tags", [])],
    }


def keep_rows_in_private_attributes(step):
    @transaction.atomic
    def create():
        cart = Cart()
        cart._items = [Item(cart=cart, sku="A")]
        cart.save()
        Item.objects.bulk_create(cart._items)

    def rename():
        cart = load(Cart)
        save(cart, name="second", _before={"tags": list(cart.tags.all())})

    step("create with unsaved items", create, notes={"items": ["A"], "previous tags": []})
    step("add a tag", lambda: load(Cart).tags.create(text="red"))
    step("update with the previous tags", rename, notes={"items": [], "previous tags": ["red"]})


class Article(Row):
    pass


def serialize_with_a_cache(article):
    key = f"article:{article.pk}"
    if (title := cache.get(key)) is None:
        title = article.name.title()
        cache.set(key, title)
    return {"title": title}


def clear_the_cache(instance, **_):
    cache.delete(f"article:{instance.pk}")


def clear_a_cache_in_a_later_receiver(step):
    article = step("create", Article.objects.create)
    serialize_with_a_cache(article)  # A page fills the cache.
    step("update", lambda: save(article, name="second"))


class Note(Row):
    is_deleted = models.BooleanField(default=False)

    def delete(self):
        pre_delete.send(Note, instance=self, using="default")
        save(self, is_deleted=True)
        post_delete.send(Note, instance=self, using="default")


def delete_softly(step):
    step("delete", step("create", Note.objects.create).delete)


def delete_softly_without_an_updated_event(step):
    delete_softly(step)


def delete_softly_with_a_condition_on_the_flag(step):
    delete_softly(step)


def build_case(model, *scenarios, **options):
    return Case(model, lambda row: {}, scenarios, runs_usual=False, **options)


def get_phone(member):
    return member.profile.phone


def find_phone(member):
    return get_phone(member) if hasattr(member, "profile") else "no profile"


LOADED = {"use_loaded_relations": True}
CASES = [
    build_case(Activity, delete_the_target, tenant="target.org", has_mirror=False),
    build_case(Activity, delete_the_team, tenant="target.team.org", has_mirror=False),
    build_case(Activity, delete_the_named_target, annotate=lambda activity: activity.target.name),
    build_case(Member, create_before_the_profile, update_before_the_profile, annotate=get_phone),
    build_case(Member, move_and_delete_the_profile, annotate=find_phone, has_mirror=False),
    build_case(Member, update_before_the_loaded_profile, annotate=get_phone, arguments=LOADED),
    build_case(
        Member, update_before_the_related_profile, annotate=get_phone, arguments={"related": ["profile"]}
    ),
    build_case(Payment, pay_before_the_order, pay_with_a_child_model, annotate=describe_payment),
    build_case(Payment, pay_before_the_loaded_order, annotate=describe_payment, arguments=LOADED),
    build_case(Cart, keep_rows_in_private_attributes, annotate=describe_cart),
    Case(
        Article,
        serialize_with_a_cache,
        [clear_a_cache_in_a_later_receiver],
        runs_usual=False,
        connect=lambda: post_save.connect(clear_the_cache, sender=Article),
        reads_cache=True,
    ),
    build_case(Note, delete_softly, has_mirror=False),
    build_case(
        Note,
        delete_softly_without_an_updated_event,
        arguments={"events": {"created": "row.created", "deleted": "row.deleted"}},
        has_mirror=False,
    ),
    build_case(
        Note,
        delete_softly_with_a_condition_on_the_flag,
        arguments={"condition": lambda note: not note.is_deleted},
        has_mirror=False,
    ),
]
