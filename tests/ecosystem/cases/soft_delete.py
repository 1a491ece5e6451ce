"""django-soft-delete sends `pre_delete` itself, saves a flag, and sends no `post_delete`."""

from django.db import models
from django_softdelete.admin import GlobalObjectsModelAdmin
from django_softdelete.models import SoftDeleteModel

from tests.ecosystem.project.case import Case, Row, load, run_action


class Article(SoftDeleteModel, Row):
    pass


class Comment(SoftDeleteModel):
    article = models.ForeignKey(Article, models.CASCADE, related_name="comments")


def delete_and_restore(step):
    article = step("create", Article.objects.create)
    comment = step("add a comment", article.comments.create)
    step("delete the comment", comment.delete)
    step("restore the comment", lambda: comment.restore(strict=False))
    step("delete with the comment", article.delete)
    step("restore", article.restore)
    step("delete with an alias", lambda: article.delete(using="default"))
    step("restore a queryset", lambda: Article.deleted_objects.all().restore())
    step("delete a queryset", lambda: Article.objects.all().delete())
    step("restore in the admin", lambda: run_action(Article, "restore_selected", 1))
    step("hard_delete()", lambda: load(Article).hard_delete())
    step("create another", Article.objects.create)
    step("hard delete in the admin", lambda: run_action(Article, "hard_delete_selected", 2))


CASES = [
    Case(
        Article,
        lambda article: {"is_deleted": article.is_deleted, "comments": article.comments.count()},
        [delete_and_restore],
        related=["comments"],
        condition=lambda article: article.is_public and not article.is_deleted,
        admin=GlobalObjectsModelAdmin,
        delete_action="soft_delete_selected",
    )
]
