"""django-parler stores translations in a child table, after the row's `post_save`."""

from django.db import models
from parler.admin import TranslatableAdmin
from parler.models import TranslatableModel, TranslatedFields

from tests.ecosystem.project.case import Case, Row, load, post_admin, save


class Product(TranslatableModel, Row):
    translations = TranslatedFields(title=models.CharField(max_length=50))


def serialize(product):
    return {
        "title": product.safe_translation_getter("title", language_code="en"),
        "titles": {row.language_code: row.title for row in product.translations.all()},
    }


def translate(step):
    def add_german():
        product.set_current_language("de")
        save(product, title="Bank")

    product = step("create", lambda: Product.objects.create(title="Chair"))
    step("change only the title", lambda: save(product, title="Bench"))
    step("change a new instance", lambda: save(load(Product), title="Stool", name="second"))
    step("change the title and save one column", lambda: save(load(Product), ["name"], title="Sofa"))
    product = load(Product)
    step("add a language", add_german)
    step("save a translation", lambda: save(product.translations.get(language_code="en"), title="Desk"))
    step("delete a language", lambda: product.delete_translation("de"))
    step("create_translation()", lambda: load(Product).create_translation("de", title="Tisch"))
    step(
        "translate in the admin", lambda: post_admin(Product, "change", 1, query="?language=de", title="Pult")
    )
    step("delete a language in the admin", lambda: post_admin(Product, "delete_translation", 1, "de", post=1))


def change_the_title(step):
    product = step("create", lambda: Product.objects.create(title="Chair"))
    step("change only the title", lambda: save(product, title="Bench"))
    step("change a new instance", lambda: save(load(Product), title="Stool", name="second"))
    step("delete", lambda: load(Product).delete())


CASES = [
    Case(
        Product,
        serialize,
        [translate],
        related=["translations"],
        create=lambda **values: Product.objects.create(title="Chair", **values),
        admin=TranslatableAdmin,
        form={"title": "Chair"},
    ),
    Case(Product, lambda product: {"title": product.title}, [change_the_title], runs_usual=False),
]
