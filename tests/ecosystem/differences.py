"""The operations whose events or exceptions differ from those of a release, and the reasons, by package."""

from .comparison import VARIANTS, Difference, format_event

V0_4 = ("0.4.0",)
V0_5 = ("0.5.0",)
V0_6 = ("0.6.0",)
BEFORE_0_6 = (*V0_4, *V0_5)
NO_OPTIONS, RELATED, IF_CHANGED, CONDITION = VARIANTS
EVERY_SAVE = (NO_OPTIONS, RELATED)
ONLY_CHANGES = (IF_CHANGED, CONDITION)
AUTOCOMMIT = (RELATED, IF_CHANGED)


def event(action, tenant="acme", **data):
    """Describe an event. The columns of `Row` have their default values."""
    return format_event(action, tenant, {"id": 1, "name": "first", "is_public": True, "price": "5.00"} | data)


def list_updates(reason, steps, *rows, releases=BEFORE_0_6, variants=VARIANTS):
    """List `updated` events that no release gave. Only the variants that compare states have `_previous`."""
    differences = []
    for group in (EVERY_SAVE, ONLY_CHANGES):
        if selected := [variant for variant in variants if variant in group]:
            kept = [
                {key: row[key] for key in row if key != "_previous" or group is ONLY_CHANGES} for row in rows
            ]
            now = [event("updated", **row) for row in kept]
            differences.append(Difference(releases, reason, steps, selected, now))
    return differences


STORED_RELATIONS = (
    "Related objects have their stored values. `use_loaded_relations` restores the loaded ones."
)
NO_TRANSACTION = "A `pre_delete` signal that was sent outside a transaction raised an exception."
MISSING_DELETION = "A soft deletion that sent both signals did not end with `deleted`."
MISSING_UPDATE = "The save in a soft deletion emits `updated` before the `deleted` event."
SOFT_DELETION = [event("updated"), event("deleted")]

DJANGO = [
    Difference(
        V0_4,
        "A `post_save` signal that the project sent emitted nothing.",
        {"Order.write_in_bulk": ["bulk_create() and post_save", "update() and post_save"]},
    ),
    Difference(
        V0_4,
        STORED_RELATIONS,
        {
            "Invoice.change_the_customer": [
                "update with an unsaved change to the customer",
                "assign a lazy request.user",
                "update with the customer from before the move",
            ]
        },
    ),
    Difference(
        V0_4,
        "`_previous` listed an attribute of a related object that had not changed.",
        {"Invoice.change_the_customer": ["update with that attribute"]},
        ONLY_CHANGES,
    ),
    Difference(
        V0_4,
        "A deletion had no tenant if the customer was deleted first.",
        {"Invoice.delete_after_the_customer": ["delete the customer, then the row"]},
    ),
    Difference(
        V0_4,
        "A row could not be deleted after its file.",
        {"Document.delete_after_the_file_or_target": ["delete the file, then the row"]},
    ),
]

NOTE = {"Note.delete_softly": ["delete"]}
DJANGO_SAVES = [
    Difference(
        (*V0_4, *V0_6),
        "A deleted one-to-one object was sent as if it still existed.",
        {"Member.move_and_delete_the_profile": ["delete the profile, then update the row"]},
    ),
    Difference(
        BEFORE_0_6,
        "A deferred row had no tenant if the block deleted the objects that lead to it.",
        {"Activity.delete_the_team": ["defer a cascade"]},
        now=[event("created"), event("created", id=2)],
    ),
    Difference(
        V0_4,
        STORED_RELATIONS,
        {
            "Member.update_before_the_profile": ["update the row, then its profile"],
            "Payment.pay_before_the_order": ["create the row, then save its order"],
        },
    ),
    Difference(
        V0_4,
        NO_TRANSACTION,
        {
            "Note.delete_softly_without_an_updated_event": ["delete"],
            "Note.delete_softly_with_a_condition_on_the_flag": ["delete"],
        },
        AUTOCOMMIT,
    ),
    Difference(V0_4, MISSING_UPDATE, NOTE, [NO_OPTIONS], SOFT_DELETION),
    Difference(V0_4, NO_TRANSACTION, NOTE, [RELATED], SOFT_DELETION),
    Difference(V0_4, NO_TRANSACTION, NOTE, [IF_CHANGED], [event("deleted")]),
    Difference(V0_5, MISSING_DELETION, NOTE, EVERY_SAVE, SOFT_DELETION),
    Difference(V0_5, MISSING_DELETION, NOTE, ONLY_CHANGES, [event("deleted")]),
    Difference(
        V0_5, MISSING_DELETION, {"Note.delete_softly_without_an_updated_event": ["delete"]}, [CONDITION]
    ),
    Difference(
        V0_5,
        "A related object without a stored row made the event lose its tenant, or the save fail.",
        {
            "Activity.delete_the_target": ["create a row in post_delete"],
            "Activity.delete_the_named_target": ["create a row in post_delete"],
            "Member.create_before_the_profile": ["create the row, then its profile"],
            "Member.move_and_delete_the_profile": ["create the row with a stored profile"],
        },
    ),
    Difference(V0_5, "A related object lost its class.", {"Payment.pay_with_a_child_model": ["create"]}),
    Difference(
        V0_5,
        "These cases pass `use_loaded_relations`, which the release does not have.",
        {
            "Member.update_before_the_loaded_profile": ["update the row, then its profile"],
            "Payment.pay_before_the_loaded_order": ["create the row, then save its order"],
        },
    ),
    Difference(
        V0_5,
        "A private collection of related rows was hidden from the serializer.",
        {
            "Cart.keep_rows_in_private_attributes": [
                "create with unsaved items",
                "update with the previous tags",
            ]
        },
    ),
    Difference(
        V0_5,
        "The event kept cached data that a later receiver had cleared.",
        {"Article.clear_a_cache_in_a_later_receiver": ["update"]},
    ),
]

LIFECYCLE = [
    Difference(
        V0_4,
        "The state before a save has the instance's tracker, so `_previous` lists the tracked value too.",
        {"Order.run_hooks": ["skip the hooks", "ship", "pay"]},
        ONLY_CHANGES,
    ),
]

EARLY_EVENT = "A save first emitted an event without the translations that it was about to store."
PARLER = [
    Difference(
        V0_4,
        EARLY_EVENT,
        {
            "Product.use_the_orm": ["create", "create hidden"],
            "Product.use_the_admin": ["create"],
            "Product.translate": ["create", "change a new instance"],
        },
        AUTOCOMMIT,
    ),
    Difference(
        V0_4,
        EARLY_EVENT,
        {
            "Product.translate": [
                "change only the title",
                "change the title and save one column",
                "add a language",
            ]
        },
        [RELATED],
    ),
    Difference(
        V0_4,
        "The previous state had the new translation, so its change was not reported.",
        {
            "Product.translate": [
                "change only the title",
                "change a new instance",
                "change the title and save one column",
            ]
        },
        [CONDITION],
    ),
    Difference(
        V0_4,
        "The previous state had the new translation, so its change was not reported.",
        {"Product.change_the_title": ["change only the title", "change a new instance"]},
        ONLY_CHANGES,
    ),
]

TRIGGER = "The event did not have the value that a trigger had stored."
PGTRIGGER = [
    *list_updates(
        TRIGGER,
        {"Document.count_versions": ["save"]},
        {"name": "second", "version": 1, "_previous": {"name": "first", "version": 0}},
    ),
    *list_updates(
        TRIGGER,
        {"Document.count_versions": ["save a decimal"]},
        {"name": "third", "price": "6.00", "version": 3, "_previous": {"price": "5.00", "version": 2}},
    ),
]

TYPE_ERROR = "A soft deletion raised TypeError."
SOFT_DELETE = [
    Difference(
        V0_4,
        TYPE_ERROR,
        {
            "Article.use_the_orm": ["delete an instance from before the move"],
            "Article.use_the_admin": ["delete"],
        },
    ),
    Difference(V0_4, TYPE_ERROR, {"Article.delete_and_restore": ["delete with the comment"]}, [NO_OPTIONS]),
    Difference(
        V0_4, TYPE_ERROR, {"Article.delete_and_restore": ["delete the comment"]}, [RELATED, *ONLY_CHANGES]
    ),
]

ARTICLE = {"Article.delete_and_restore": ["delete"]}
ARTICLES = {"Article.delete_and_restore": ["delete", "delete a queryset"]}
SOFTDELETE = [
    Difference(V0_4, MISSING_UPDATE, ARTICLES, [NO_OPTIONS], SOFT_DELETION),
    Difference(V0_4, NO_TRANSACTION, ARTICLE, [RELATED], SOFT_DELETION),
    Difference(V0_4, NO_TRANSACTION, ARTICLE, [IF_CHANGED], [event("deleted")]),
    Difference(V0_4, NO_TRANSACTION, {"Article.delete_with_a_condition": ["delete a comment"]}, AUTOCOMMIT),
    Difference(V0_5, MISSING_DELETION, ARTICLES, EVERY_SAVE, SOFT_DELETION),
    Difference(V0_5, MISSING_DELETION, ARTICLES, ONLY_CHANGES, [event("deleted")]),
]

SAME_ROW = "Rows with the same key in two schemas counted as one row."
RENAMED_A = {"tenant": "a", "name": "in a", "lines": 0, "_previous": {"name": "first"}}
RENAMED_B = {"tenant": "b", "name": "in b", "lines": 0, "_previous": {"name": "first"}}
REPRICED_A = RENAMED_A | {"price": "7.00", "_previous": {"price": "6.00"}}
WITH_A_LINE = {"lines": 1, "_previous": {"lines": 0, "name": "first"}}
HIDE = {"Order.update_in_each_schema": ["update one row and hide the other"]}
DEFER = {"Order.defer_in_each_schema": ["update"]}
TENANTS = [
    *list_updates(
        SAME_ROW, {"Order.update_in_each_schema": ["update"]}, RENAMED_A, RENAMED_B, variants=ONLY_CHANGES
    ),
    *list_updates(
        SAME_ROW,
        {"Order.update_in_each_schema": ["update one row and add a line to the other"]},
        RENAMED_A | {"price": "6.00", "_previous": {"price": "5.00"}},
        RENAMED_B | {"lines": 1, "_previous": {"lines": 0}},
        variants=ONLY_CHANGES,
    ),
    *list_updates(
        SAME_ROW,
        HIDE,
        REPRICED_A,
        RENAMED_B | {"lines": 1, "is_public": False, "_previous": {"is_public": True}},
        variants=[IF_CHANGED],
    ),
    Difference(
        BEFORE_0_6,
        SAME_ROW,
        HIDE,
        [CONDITION],
        [event("updated", **REPRICED_A), event("deleted", "b", name="in b", lines=1)],
    ),
    Difference(
        BEFORE_0_6,
        SAME_ROW,
        {"Order.delete_in_one_schema": ["delete one row and update the other"]},
        ONLY_CHANGES,
        [event("deleted", "a", lines=0), event("updated", **RENAMED_B)],
    ),
    *list_updates(SAME_ROW, DEFER, RENAMED_A | WITH_A_LINE, RENAMED_B | WITH_A_LINE, variants=ONLY_CHANGES),
    *list_updates(
        "A deferred row was read in the schema that was active at the end of the block.",
        {
            "Order.defer_around_the_schemas": ["update"],
            "Order.defer_in_one_schema_and_visit_both": ["update"],
        },
        RENAMED_A,
        RENAMED_B,
    ),
]

DRAFT = (
    "Events had the child rows that the page held in memory, such as a draft's, instead of the stored ones."
)
WAGTAIL = [
    Difference(
        V0_4,
        DRAFT,
        {"ArticlePage.use_the_editor": ["save a draft"], "ArticlePage.use_revisions": ["save a draft"]},
        [RELATED],
    ),
    Difference(
        V0_4, DRAFT, {"ArticlePage.use_the_editor": ["publish only a link"]}, [RELATED, *ONLY_CHANGES]
    ),
    Difference(V0_4, DRAFT, {"ArticlePage.use_the_editor": ["publish again"]}, [IF_CHANGED]),
    Difference(V0_4, DRAFT, {"ArticlePage.use_revisions": ["copy"]}, [RELATED, CONDITION]),
    Difference(
        V0_4,
        DRAFT,
        {"ArticlePage.use_revisions": ["publish the draft", "publish the earlier revision"]},
        ONLY_CHANGES,
    ),
]

N_PLUS_ONE = "The app's own queries raised NPlusOneError."
RENAMED = {"name": "second", "_previous": {"name": "first"}}
ZEAL = [
    Difference(V0_5, N_PLUS_ONE, {"Order.create_in_a_loop": ["create"]}),
    Difference(V0_5, N_PLUS_ONE, {"Order.save_in_a_loop": ["save"]}, EVERY_SAVE),
    *list_updates(
        N_PLUS_ONE, {"Order.save_in_a_loop": ["save"]}, RENAMED, RENAMED | {"id": 2}, variants=ONLY_CHANGES
    ),
    Difference(
        BEFORE_0_6,
        N_PLUS_ONE,
        {"Order.delete_in_a_cascade": ["delete"]},
        now=[event("deleted"), event("deleted", id=2)],
    ),
]

DIFFERENCES = {
    "django": DJANGO,
    "django_saves": DJANGO_SAVES,
    "lifecycle": LIFECYCLE,
    "parler": PARLER,
    "pgtrigger": PGTRIGGER,
    "soft_delete": SOFT_DELETE,
    "softdelete": SOFTDELETE,
    "tenants": TENANTS,
    "wagtail": WAGTAIL,
    "zeal": ZEAL,
}
