"""Attach the receivers and wrappers that detect changes to connected rows and their relations.

The package docstring defines connected rows, bindings, watches and links.
"""

from collections.abc import Iterable

from django.db.models import Model
from django.db.models.signals import m2m_changed, post_delete, post_save, pre_delete, pre_save

from . import hooks
from .bindings import CREATED, UPDATED, Binding
from .deletion_receivers import on_post_delete, on_pre_delete, on_related_post_delete, on_related_pre_delete
from .internals.models import DO_UPDATE, SAVE_TABLE
from .link_receivers import mark_fixture, on_m2m_changed
from .related_saves import around_update
from .relations import LinkWatch, RowWatch, Watch, get_concrete_model
from .save_receivers import around_overridden_save, around_write
from .saves import around_table_write, on_post_save


def watch_model(binding: Binding) -> None:
    """Start detecting saves and deletions of the connected model."""
    hooks.listen(get_concrete_model(binding.model), pre_delete, on_pre_delete)
    hooks.listen(get_concrete_model(binding.model), post_delete, on_post_delete)
    if binding.reacts_to(CREATED) or binding.reacts_to(UPDATED):
        _wrap_saves(binding.model)
        hooks.wrap(binding.model, SAVE_TABLE, around_table_write)
        hooks.listen(binding.model, post_save, on_post_save)


def watch_relations(binding: Binding, watches: Iterable[Watch]) -> None:
    """Start detecting changes to relations of the connected model."""
    for watch in watches:
        if watch in binding.watches:
            continue
        binding.watches.append(watch)
        if isinstance(watch, LinkWatch):
            m2m_changed.connect(on_m2m_changed, sender=watch.model)
            hooks.listen(watch.field.model, pre_save, mark_fixture)
        if watch.includes_saves:
            _wrap_saves(watch.model)
        if isinstance(watch, RowWatch) and watch.keys:
            hooks.wrap(watch.model, DO_UPDATE, around_update)
        if watch.model._meta.auto_created:
            # Admin inlines delete these links directly, and Django sends no signals for them.
            hooks.wrap(watch.model, "delete", around_write)
        else:
            hooks.listen(watch.model, pre_delete, on_related_pre_delete)
            hooks.listen(watch.model, post_delete, on_related_post_delete)


def _wrap_saves(model: type[Model]) -> None:
    hooks.wrap(model, "save_base", around_write)
    if model.save is not Model.save:
        hooks.wrap(model, "save", around_overridden_save)
