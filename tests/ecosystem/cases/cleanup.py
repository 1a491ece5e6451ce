"""django-cleanup remembers an instance's files, and deletes them after they are replaced or deleted."""

from django.contrib.admin import ModelAdmin
from django.core.files.base import ContentFile
from django.db import models

from tests.ecosystem.project.case import Case, Row, load, post_admin, save
from tests.ecosystem.project.usual import roll_back


class Document(Row):
    file = models.FileField(blank=True)


class Attachment(models.Model):
    document = models.ForeignKey(Document, models.CASCADE, related_name="attachments")
    file = models.FileField()


def build_file(name):
    return ContentFile(name.encode(), f"{name}.txt")


def serialize(document):
    files = [document.file, *(attachment.file for attachment in document.attachments.order_by("pk"))]
    return {"files": [[file.url, file.size] for file in files if file]}


def replace_files(step):
    document = step("create", lambda: Document.objects.create(file=build_file("first")))
    step("replace", lambda: save(document, file=build_file("second")))
    step("replace through the field", lambda: document.file.save("third.txt", build_file("third")))
    step("roll back a deletion", lambda: roll_back(load(Document).delete))
    step("clear", lambda: save(document, file=None))
    step("upload in the admin", lambda: post_admin(Document, "change", 1, file=build_file("upload")))
    attachment = step("attach", lambda: document.attachments.create(file=build_file("attached")))
    step("replace the attachment", lambda: save(attachment, file=build_file("replaced")))
    step("delete with the attachment", lambda: load(Document).delete())


CASES = [Case(Document, serialize, [replace_files], related=["attachments"], admin=ModelAdmin)]
