"""django-taggit has a many-to-many field of its own, with a generic or a direct through model."""

import json

from django.contrib.admin import ModelAdmin
from django.db import models
from taggit.managers import TaggableManager
from taggit.models import Tag, TaggedItemBase

import webhooks_app
from tests.ecosystem.project import database
from tests.ecosystem.project.case import Case, Row, load, post_admin, save


class Photo(Row):
    tags = TaggableManager(blank=True)


class Video(Row):
    tags = TaggableManager(through="TaggedVideo", blank=True)


class TaggedVideo(TaggedItemBase):
    content_object = models.ForeignKey(Video, models.CASCADE)


def change_tags(model, step):
    row = step("create", model.objects.create)
    step("add", lambda: row.tags.add("red", "green"))
    step("remove", lambda: row.tags.remove("green"))
    step("set", lambda: row.tags.set(["blue", "red"]))
    step("set the same tags", lambda: row.tags.set(["blue", "red"]))
    step("rename a tag", lambda: save(load(Tag), name="pink"))
    step("delete a tag", lambda: load(Tag).delete())
    prefetched = model.objects.prefetch_related("tags").get()
    step("clear", row.tags.clear)
    step("save with prefetched tags", lambda: save(prefetched, name="second"))
    step("change in the admin", lambda: post_admin(model, "change", 1, tags="one, two"))
    step("delete", row.delete)


def build_case(model, **options):
    def tag(step):
        change_tags(model, step)

    return Case(model, serialize, [tag], related=["tags"], admin=ModelAdmin, **options)


def serialize(row):
    return {"tags": sorted(tag.name for tag in row.tags.all())}


def check_current_code():
    """A tag that is saved whenever it is used does not update the other rows that have it."""
    webhooks_app.connect_model(
        Photo, events={"updated": "photo.updated"}, serializer=serialize, related=["tags__name"]
    )
    database.clear()
    for photo in Photo.objects.bulk_create([Photo(), Photo()]):
        photo.tags.add("red")
        save(load(Tag), slug=f"used-by-{photo.pk}")
    save(load(Tag), name="pink")
    tags = [json.loads(body)["data"]["tags"] for _, body in database.take_outbox_entries()]
    assert tags == [["red"], ["red"], ["pink"], ["pink"]], tags


CASES = [build_case(Photo, form={"tags": "red"}), build_case(Video, runs_usual=False)]
