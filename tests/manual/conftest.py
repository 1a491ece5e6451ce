"""A project that the examples are added to, and a worker that sends its events to a scripted receiver."""

import json
import sys
from types import ModuleType

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.db import connection

from tests.support.manual import find_example
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from webhooks_app.db import tenancy
from webhooks_app.worker import inline

__all__ = ["clock", "receiver", "wait", "wakes"]


@pytest.fixture(autouse=True)
def _reset_project(settings):
    """Resolve the examples' host locally, and forget their TENANCY class."""
    network = {"STATIC_HOSTS": {"hooks.example.com": ["127.0.0.1"]}, "ALLOW_NETWORKS": ["127.0.0.0/8"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **network}
    yield
    tenancy._create_backend.cache_clear()


@pytest.fixture
def run_example(settings, monkeypatch, tmp_path):
    """Return a function that runs a page's only code block with the given text, and returns it as a module.

    A block that names its file becomes that file of the project. Only `settings.py` and `urls.py` start with
    a variable, so any other example must import what it uses, unless it continues the module `after`.
    """
    package = ModuleType("shop")
    package.__path__ = [str(tmp_path)]
    monkeypatch.setitem(sys.modules, "shop", package)
    urlpatterns = []

    def run(page, text, *, after=None):
        example = find_example(page, text)
        module = after or example.create_module()
        if example.path == "settings.py":
            module.WEBHOOKS = dict(settings.WEBHOOKS)
            example.run(vars(module))
            settings.WEBHOOKS = module.WEBHOOKS
        elif example.path == "urls.py":
            module.urlpatterns = urlpatterns
            example.run(vars(module))
            settings.ROOT_URLCONF = module
        else:
            monkeypatch.setitem(sys.modules, module.__name__, module)
            module.__package__ = module.__name__.rpartition(".")[0]
            example.run(vars(module))
        return module

    return run


@pytest.fixture
def shop(transactional_db, run_example, settings):
    """Install the models from the page on model events, and return their module. They are not connected."""
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "shop"]
    models = run_example("howto/model-events.md", "# shop/models.py")
    with connection.schema_editor() as editor:
        editor.create_model(models.Order)
        editor.create_model(models.Line)
    yield models
    with connection.schema_editor() as editor:
        editor.delete_model(models.Line)
        editor.delete_model(models.Order)
    del apps.all_models["shop"]
    del User.order_set


@pytest.fixture
def start_app():
    """Return a function that calls `ready()` of an example's `apps.py`."""
    return lambda module: module.ShopConfig("shop", sys.modules["shop"]).ready()


@pytest.fixture
def customer(transactional_db):
    """A user, whom the examples treat as a tenant."""
    return User.objects.create_user("customer", email="customer@example.com")


@pytest.fixture
def deliver(receiver):
    """Return a function that does the worker's work, and returns the type and data of each new request."""

    def run():
        start = len(receiver.requests)
        inline.run_jobs()
        inline.run()
        bodies = [json.loads(request.body) for request in receiver.requests[start:]]
        return [(body["type"], body["data"]) for body in bodies]

    return run
