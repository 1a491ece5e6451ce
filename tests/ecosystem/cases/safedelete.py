"""django-safedelete saves a flag instead of deleting, and hides the flagged rows from its managers."""

from django.db import models
from safedelete import HARD_DELETE, SOFT_DELETE_CASCADE
from safedelete.admin import SafeDeleteAdmin
from safedelete.models import SafeDeleteModel

from tests.ecosystem.project.case import Case, Row, load, run_action


class Article(SafeDeleteModel, Row):
    _safedelete_policy = SOFT_DELETE_CASCADE


class Comment(SafeDeleteModel):
    article = models.ForeignKey(Article, models.CASCADE, related_name="comments")


def delete_and_undelete(step):
    article = step("create", Article.objects.create)
    comment = step("add a comment", article.comments.create)
    step("delete the comment", comment.delete)
    step("undelete the comment", comment.undelete)
    step("delete with the comment", article.delete)
    step("undelete", article.undelete)
    step("delete a queryset", lambda: Article.objects.all().delete())
    step("undelete in the admin", lambda: run_action(Article, "undelete_selected", 1))
    step("delete again", lambda: load(Article).delete())
    step("revive with update_or_create()", lambda: Article.objects.update_or_create(pk=1))
    step("hard delete", lambda: load(Article).delete(force_policy=HARD_DELETE))


CASES = [
    Case(
        Article,
        lambda article: {"is_deleted": bool(article.deleted), "comments": article.comments.count()},
        [delete_and_undelete],
        related=["comments"],
        condition=lambda article: article.is_public and not article.deleted,
        admin=SafeDeleteAdmin,
    )
]
