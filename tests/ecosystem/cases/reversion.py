"""django-reversion restores rows with raw saves, as `loaddata` does."""

import reversion
from django.contrib import admin
from django.db import models
from django.db.models.signals import post_save, pre_save
from reversion.admin import VersionAdmin
from reversion.models import Version

from tests.ecosystem.project.case import Case, Row, build_inline, emit_model_events, load, post_admin, save


class Recipe(Row):
    pass


class Step(models.Model):
    recipe = models.ForeignKey(Recipe, models.CASCADE, related_name="steps")
    text = models.CharField(max_length=50)


class StepInline(admin.TabularInline):
    model = Step


class RecipeAdmin(VersionAdmin):
    inlines = [StepInline]


def emit_raw_save(instance, raw, created=False, **_):
    if raw:
        emit_model_events(Recipe.objects.filter(pk=instance.pk), "created" if created else "updated")


def connect_raw_saves():
    pre_save.connect(emit_raw_save, Recipe)  # This shows the app whether the row met the condition.
    post_save.connect(emit_raw_save, Recipe)


def find_first_version():
    return Version.objects.get_for_object_reference(Recipe, 1).last()


def revert(step):
    in_revision = reversion.create_revision()
    recipe = step("create", in_revision(lambda: Recipe.objects.create()))
    step("change", in_revision(lambda: save(recipe, name="second")))
    step("revert", lambda: find_first_version().revision.revert())
    step("hide", in_revision(lambda: save(recipe, is_public=False)))
    step("revert to a public version", lambda: find_first_version().revision.revert())
    step(
        "revert to a hidden version", lambda: Version.objects.get_for_object(recipe).first().revision.revert()
    )
    step("delete", lambda: load(Recipe).delete())
    step("recover", lambda: find_first_version().revision.revert())


def revert_in_the_admin(step):
    first = build_inline("steps", {"id": 1, "text": "Stir"})
    second = build_inline("steps", {"id": 1, "text": "Shake"})
    step("add", lambda: post_admin(Recipe, "add", **build_inline("steps", {"text": "Stir"})))
    step("change", lambda: post_admin(Recipe, "change", 1, name="second", **second))
    step("revert", lambda: post_admin(Recipe, "revision", 1, find_first_version().pk, **first))
    step("delete", lambda: post_admin(Recipe, "delete", 1, post="yes"))
    step("recover", lambda: post_admin(Recipe, "recover", find_first_version().pk, **first))


CASES = [
    Case(
        Recipe,
        lambda recipe: {"steps": sorted(step.text for step in recipe.steps.all())},
        [revert, revert_in_the_admin],
        related=["steps"],
        admin=RecipeAdmin,
        needs_primary=True,
        form=build_inline("steps"),
        connect=connect_raw_saves,
    )
]
