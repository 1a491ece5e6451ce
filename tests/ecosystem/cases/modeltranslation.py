"""django-modeltranslation adds a column per language, and rewrites queries for the active language."""

from django.db import models
from django.utils import translation
from modeltranslation.admin import TranslationAdmin
from modeltranslation.translator import translator

from tests.ecosystem.project.case import Case, Row, load, save


class News(Row):
    title = models.CharField(max_length=50, default="Hello")


def ready():
    translator.register(News, fields=["title"])


def translate(step):
    in_german = translation.override("de")
    news = step("create in two languages", lambda: News.objects.create(title="Hello", title_de="Hallo"))
    step("change the active language's column", in_german(lambda: save(news, title="Servus")))
    step("change another language's column", in_german(lambda: save(news, title_en="Hi")))
    step("save one column", lambda: save(news, ["title_de"], title_de="Moin", title_en="unsaved"))
    step("save a deferred instance", lambda: save(News.objects.only("title").get(), title="Howdy"))
    step("populate all languages", lambda: News.objects.populate(True).create(title="Same"))
    step("delete in German", in_german(lambda: load(News).delete()))


CASES = [
    Case(
        News,
        lambda news: {"title_en": news.title_en, "title_de": news.title_de},
        [translate],
        admin=TranslationAdmin,
        form={"title_en": "Hello", "title_de": "Hallo"},
    )
]
