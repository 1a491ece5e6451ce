"""django-softdelete sends `pre_delete` itself, saves a time, and then sends `post_delete`."""

from django.db import models
from softdelete.models import SoftDeleteObject

from tests.ecosystem.project.case import Case, Row, load


class Article(SoftDeleteObject, Row):
    pass


class Comment(SoftDeleteObject):
    article = models.ForeignKey(Article, models.CASCADE, related_name="comments")


def delete_and_restore(step):
    article = step("create", Article.objects.create)
    step("delete", article.delete)
    step("undelete()", article.undelete)
    step("delete a queryset", lambda: Article.objects.all().delete())
    step("create another", Article.objects.create)
    step("hard_delete()", lambda: load(Article, 2).hard_delete())


def delete_with_a_condition(step):
    article = step("create", Article.objects.create)
    comment = step("add a comment", article.comments.create)
    step("add another comment", article.comments.create)
    step("delete a comment", comment.delete)
    step("delete with a comment", article.delete)
    step("delete again, permanently", article.delete)


CASES = [
    # The mirror would keep a row that has been deleted softly.
    Case(Article, lambda article: {}, [delete_and_restore], runs_usual=False, has_mirror=False),
    Case(
        Article,
        lambda article: {"comments": article.comments.count()},
        [delete_with_a_condition],
        related=["comments"],
        runs_usual=False,
        arguments={"condition": lambda article: not article.deleted},
        has_mirror=False,
    ),
]
