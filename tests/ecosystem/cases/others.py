"""Smaller packages, which share one project to save time."""

from auditlog.registry import auditlog
from dirtyfields import DirtyFieldsMixin
from django.db import models
from django_extensions.db.fields import AutoSlugField
from django_extensions.db.models import TimeStampedModel
from django_fsm import ConcurrentTransition, ConcurrentTransitionMixin, FSMField, transition
from mptt.models import MPTTModel, TreeForeignKey
from ordered_model.models import OrderedModel

from tests.ecosystem.project.case import Case, Row, load, save


@auditlog.register()
class Post(DirtyFieldsMixin, TimeStampedModel, Row):
    """django-auditlog, django-dirtyfields and django-extensions."""

    slug = AutoSlugField(populate_from="name", overwrite=True)


def change_a_post(step):
    def save_dirty_fields():
        post.name = "third"
        post.save_dirty_fields()

    post = step("create", Post.objects.create)
    step("rename", lambda: save(post, name="second"))
    step("save_dirty_fields()", save_dirty_fields)
    step("delete", post.delete)


class Claim(ConcurrentTransitionMixin, Row):
    """django-fsm-2."""

    state = FSMField(default="new", protected=True)

    @transition(state, source="new", target="approved")
    def approve(self):
        pass


def approve(step):
    claim = step("create", Claim.objects.create)
    stale = load(Claim)
    step("approve", lambda: (claim.approve(), claim.save()))
    step("approve again", lambda: (stale.approve(), stale.save()), raises=ConcurrentTransition)
    step("delete", claim.delete)


class Genre(MPTTModel, Row):
    """django-mptt, which saves `parent` but writes its other columns with bulk updates."""

    parent = TreeForeignKey("self", models.CASCADE, null=True)


def change_the_tree(step):
    root = step("add a root", Genre.objects.create)
    child = step("add a child", lambda: Genre.objects.create(parent=root))
    step("add a grandchild", lambda: Genre.objects.create(parent=child))
    step("move a branch", lambda: load(Genre, 2).move_to(None))
    step("give a leaf another parent", lambda: save(load(Genre, 3), parent=load(Genre)))
    step("delete a branch", lambda: load(Genre).delete())


class Slide(OrderedModel, Row):
    """django-ordered-model."""


def reorder(step):
    step("create", lambda: [Slide.objects.create() for _ in range(3)])
    step("swap", lambda: load(Slide).down())
    step("move to the top", lambda: load(Slide, 3).top())
    step("delete", lambda: load(Slide, 3).delete())


CASES = [
    Case(
        Post, lambda post: {"slug": post.slug, "modified": post.modified}, [change_a_post], runs_usual=False
    ),
    Case(Claim, lambda claim: {"state": claim.state}, [approve], runs_usual=False),
    Case(
        Genre,
        lambda genre: {"parent": genre.parent_id},
        [change_the_tree],
        runs_usual=False,
        needs_primary=True,
    ),
    Case(Slide, lambda slide: {"order": slide.order}, [reorder], runs_usual=False, needs_primary=True),
]
