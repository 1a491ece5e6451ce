"""The examples on an event's context."""

import json
import subprocess
import sys
from contextlib import ExitStack
from types import ModuleType
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth import alogin
from django.contrib.auth.models import User
from django.http import HttpResponse
from django.urls import path
from rest_framework.authentication import BaseAuthentication
from rest_framework.decorators import api_view, authentication_classes, permission_classes
from rest_framework.response import Response

from tests.support.manual import DOCS, find_example, read_payloads
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import aemit, connect_model
from webhooks_app.testing import captured_events

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
URLS = """
from django.urls import include, path
urlpatterns = [path("in/", include("webhooks_app.inbound.urls"))]
"""


def test_integration_filters_its_own_writes(shop, run_example, start_app, *, customer, request):
    settings, client, deliver, receiver = map(
        request.getfixturevalue, ["settings", "client", "deliver", "receiver"]
    )
    integration = type(customer).objects.create(pk=7_000, username="integration")

    class TokenAuthentication(BaseAuthentication):
        def authenticate(self, request):
            user = {"sync": integration, "person": customer}.get(request.headers.get("Authorization"))
            return user and (user, None)

    @api_view(["POST"])
    @authentication_classes([TokenAuthentication])
    @permission_classes([])
    def create_order(request):
        shop.Order.objects.create(customer=customer, status=request.headers.get("Authorization", "guest"))
        return Response()

    run_example("howto/model-events.md", "# shop/serializers.py")
    start_app(run_example("howto/model-events.md", "# shop/apps.py"))
    run_example("howto/context.md", "# shop/middleware.py")
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "shop.middleware.event_context_middleware"]
    urls = ModuleType("urls")
    urls.urlpatterns = [path("orders", create_order)]
    settings.ROOT_URLCONF = urls
    (shown_filter,) = read_payloads("howto/context.md", "Sync in both directions")
    own_filter = json.loads(json.dumps(shown_filter).replace("user:7", f"user:{integration.pk}"))
    EndpointFactory(tenant_id=str(customer.pk), ordering="fifo", filter=own_filter)
    for headers in ({"Authorization": "sync"}, {"Authorization": "person"}, {}):
        assert client.post("/orders", headers=headers).status_code == 200
    assert [data["status"] for _, data in deliver()] == ["person", "guest"]
    contexts = [json.loads(request.body)["context"] for request in receiver.requests]
    assert [context.get("actor") for context in contexts] == [f"user:{customer.pk}", None]
    assert len({UUID(context["request_id"]) for context in contexts}) == 2


def test_async_login_of_a_connected_user(shop, run_example, settings, async_client, customer):
    async def log_in(request):
        await alogin(request, customer, backend="django.contrib.auth.backends.ModelBackend")
        return HttpResponse()

    async def rename(request):
        await User.objects.aupdate(first_name="Jo")
        await aemit("user.renamed", {})
        return HttpResponse()

    connect_model(User, serializer=lambda user: {"name": user.first_name}, events={"updated": "user.updated"})
    run_example("howto/context.md", "# shop/middleware.py")
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "shop.middleware.event_context_middleware"]
    urls = ModuleType("urls")
    urls.urlpatterns = [path("login", log_in), path("rename", rename)]
    settings.ROOT_URLCONF = urls
    with captured_events() as events:
        for url in ("/login", "/rename"):
            assert async_to_sync(async_client.post)(url).status_code == 200
        async_to_sync(aemit)("day.ended", {})
    actor = f"user:{customer.pk}"
    assert [(event.type, event.context.get("actor")) for event in events] == [
        ("user.updated", actor),
        ("user.updated", actor),
        ("user.renamed", actor),
        ("day.ended", None),
    ]


class Project:
    """A process that runs `syncing_project`."""

    def __init__(self, directory, stack):
        for page, name in [("model-events", "models"), ("model-events", "serializers"), ("context", "sync")]:
            find_example(f"howto/{page}.md", f"# shop/{name}.py").write(directory)
        (directory / "shop" / "__init__.py").touch()
        (directory / "urls.py").write_text(URLS)
        command = [sys.executable, "-m", "tests.manual.syncing_project", str(directory), SECRET]
        process = subprocess.Popen(
            command, cwd=DOCS.parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.process = stack.enter_context(process)
        self.port = int(process.stdout.readline())

    def call(self, *command):
        print(json.dumps(command), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())


@pytest.mark.long
def test_two_projects_sync_a_row(tmp_path):
    with ExitStack() as stack:
        left = Project(tmp_path / "left", stack)
        right = Project(tmp_path / "right", stack)
        left.call("start", right.port)
        right.call("start", left.port)

        def count_requests():
            return sum(project.call("work") for project in [left, right] * 3)

        left.call("edit", {"status": "packed"})
        assert count_requests() == 1
        # Each side edits the row before it has heard of the other's edit.
        left.call("edit", {"status": "paid"})
        right.call("edit", {"total": "5.00"})
        assert count_requests() == 2
        # A side's other endpoints would get an event for each of the three changes.
        assert left.call("show") == right.call("show") == ["paid", "5.00", 3]
