"""django-polymorphic returns instances of child models from the queries of their parent."""

from django.contrib import admin
from django.contrib.contenttypes.models import ContentType
from django.db import models
from polymorphic.admin import PolymorphicChildModelAdmin, PolymorphicParentModelAdmin
from polymorphic.models import PolymorphicModel

from tests.ecosystem.project.case import Case, Row, post_admin, run_action, save


class Project(PolymorphicModel, Row):
    pass


class ArtProject(Project):
    artist = models.CharField(max_length=50, default="unknown")


class Task(models.Model):
    project = models.ForeignKey(Project, models.CASCADE, related_name="tasks")


@admin.register(Project)
class ProjectAdmin(PolymorphicParentModelAdmin):
    child_models = [ArtProject]


admin.site.register(ArtProject, PolymorphicChildModelAdmin)


def serialize(project):
    return {"artist": getattr(project.get_real_instance(), "artist", None), "tasks": project.tasks.count()}


def use_the_parent(step):
    query = f"?ct_id={ContentType.objects.get_for_model(ArtProject).pk}"
    step("create", ArtProject.objects.create)
    step("change the child's column", lambda: save(Project.objects.get(), artist="painter"))
    step("add a task", lambda: Project.objects.get().tasks.create())
    step("add in the admin", lambda: post_admin(Project, "add", query=query, artist="sculptor"))
    step("change in the admin", lambda: post_admin(Project, "change", 2, artist="potter"))
    step("delete in the admin", lambda: run_action(Project, "delete_selected", 2))
    step("create a parent", Project.objects.create)
    step("delete both classes", lambda: Project.objects.all().delete())


def save_as_the_parent(step):
    step("create", ArtProject.objects.create)
    step("change", lambda: save(Project.objects.non_polymorphic().get(), name="second"))
    step("delete", lambda: Project.objects.non_polymorphic().get().delete())


CASES = [
    Case(
        Project,
        serialize,
        [use_the_parent, save_as_the_parent],
        related=["tasks"],
        create=ArtProject.objects.create,
        needs_primary=True,
    ),
    Case(ArtProject, serialize, [use_the_parent], related=["tasks"], runs_usual=False),
]
