"""Wagtail keeps drafts and unsaved child rows on the instance, and saves a few columns at a time."""

from django.db import models
from django.urls import include, path, reverse
from modelcluster.fields import ParentalKey
from wagtail.admin.panels import InlinePanel
from wagtail.models import Collection, Locale, Orderable, Page, Site

from tests.ecosystem.project.case import Case, Row, build_inline, load, post, save

HOME_ID = 2
urlpatterns = []


class ArticlePage(Page, Row):
    content_panels = [*Page.content_panels, "name", InlinePanel("links")]


class Link(Orderable):
    page = ParentalKey(ArticlePage, related_name="links")
    text = models.CharField(max_length=50)


def ready():
    urlpatterns.extend([path("cms/", include("wagtail.admin.urls")), path("", include("wagtail.urls"))])


def create_site():
    Locale.objects.create(language_code="en")
    Collection.add_root(name="Root")
    home = Page.add_root(title="Root", slug="root").add_child(title="Home", slug="home")
    Site.objects.create(hostname="testserver", root_page=home, is_default_site=True)


def create_page(**values):
    return load(Page, HOME_ID).add_child(instance=ArticlePage(title="News", **values))


def serialize(page):
    return {"title": page.title, "live": page.live, "links": [link.text for link in page.links.all()]}


def use_the_editor(step):
    def submit(view, *arguments, **data):
        return post(reverse(f"wagtailadmin_pages:{view}", args=arguments), data)

    def build_form(action, title, link):
        links = build_inline("links", {**link, "ORDER": 1})
        return {action: "1", "title": title, "slug": "news", "name": "first", **links}

    def edit(action, title, text):
        return submit("edit", 3, **build_form(action, title, {"id": 1, "text": text}))

    form = build_form("action-publish", "News", {"text": "published"})
    step("add and publish", lambda: submit("add", "cases", "articlepage", HOME_ID, **form))
    step("save a draft", lambda: edit("action-draft", "Draft", "draft"))
    step("publish only a link", lambda: edit("action-publish", "News", "changed"))
    step("unpublish", lambda: submit("unpublish", 3))
    step("publish again", lambda: edit("action-publish", "Latest", "again"))
    step("delete", lambda: submit("delete", 3))


def use_revisions(step):
    def save_draft():
        page.title = "Draft"
        page.links = [Link(text="draft")]
        return page.save_revision()

    page = step("create", lambda: create_page(links=[Link(text="published")]))
    first = step("save a revision", page.save_revision)
    draft = step("save a draft", save_draft)
    step("publish the draft", draft.publish)
    step("publish the earlier revision", first.publish)
    page = load(ArticlePage, 3)
    step("move to another tenant", lambda: save(page, org="globex"))
    copy = step("copy", lambda: page.copy(update_attrs={"slug": "copy"}))
    step("move", lambda: copy.move(page, "last-child"))
    step("unpublish", lambda: load(ArticlePage, 3).unpublish())
    step("delete with a child, as a Page", lambda: load(Page, 3).delete())


CASES = [
    Case(
        ArticlePage,
        serialize,
        [use_the_editor, use_revisions],
        related=["links"],
        condition=lambda page: page.live and page.is_public,
        runs_usual=False,
        prepare=create_site,
        needs_primary=True,
    )
]
