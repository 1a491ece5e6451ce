"""A project switches from the real django-webhook package and back, and its receivers do not change."""

import hmac
import json
import sys
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from uuid import UUID

import pytest

from tests.support.databases import made
from tests.support.net.receiver import Receiver

from .host import Host, uv

pytestmark = [pytest.mark.hosts, pytest.mark.once]

TOKENS = {"/signed": ["the-first-token", "zweites Geheimnis ü"], "/unsigned": [], "/inactive": []}
CREATE_WEBHOOKS = """
for path, tokens in {tokens!r}.items():
    webhook = Webhook.objects.create(url={url!r} + path, active=path != "/inactive")
    webhook.topics.set(WebhookTopic.objects.filter(name__endswith="" if tokens else "/delete"))
    for token in tokens:
        webhook.secrets.create(token=token)
"""
# The JSON keys are in the order in which PostgreSQL stores them, because a deletion sends the stored row.
CHANGE_CONTRACT = """
contract = Contract.objects.create(pk=1, details={"z": [1e-7, 2**60], "aa": None})
contract.related.add(contract)
contract.parent = contract
contract.save()
contract.delete()
"""


def take_verified_requests(receiver: Receiver) -> list[tuple[str, bytes, str, str]]:
    """Require every signature to match, like django-webhook's sample receiver."""
    requests = []
    while receiver.posts:
        post = receiver.posts.pop()
        path = post.path
        body = post.body
        headers = post.original_headers
        content = f"{headers['Django-Webhook-Request-Timestamp']}:".encode() + body
        signatures = [hmac.digest(token.encode(), content, "sha256").hex() for token in TOKENS[path]]
        assert headers["Django-Webhook-Signature-v1"] == ",".join(signatures)
        content_type = next(value for name, value in headers.items() if name.lower() == "content-type")
        requests.append((path, body, headers["Django-Webhook-UUID"], content_type))
    return sorted(requests)


def deploy(host: Host, sender: str, package: str | Path) -> None:
    """Replace the project's environment. django-webhook requires an older Django than the app."""
    host.environment["SENDER"] = sender
    uv("venv", "--clear", "--python", sys.executable, cwd=host.folder)
    uv(
        "pip",
        "install",
        "--python",
        host.python,
        package,
        "django-environ",
        "psycopg[binary]",
        cwd=host.folder,
    )


def test_cutover_and_rollback(wheel: Path, postgres_url: str, stack: ExitStack):
    receiver = stack.enter_context(Receiver())
    host = Host("switching", stack, DATABASE_URL=stack.enter_context(made(postgres_url)))
    deploy(host, "django_webhook", "django-webhook==0.0.15")
    host.manage("migrate", "--run-syncdb")
    host.shell(CREATE_WEBHOOKS.format(tokens=TOKENS, url=receiver.origin) + CHANGE_CONTRACT)
    original = take_verified_requests(receiver)
    assert [path for path, *_ in original] == ["/signed"] * 3 + ["/unsigned"]

    deploy(host, "webhooks_app", wheel)
    host.manage("migrate")
    assert "Imported: 3." in host.manage("webhooks_import", "django-webhook")
    assert "Already imported: 3." in host.manage("webhooks_import", "django-webhook")
    host.shell(CHANGE_CONTRACT)
    assert take_verified_requests(receiver) == original

    deploy(host, "django_webhook", "django-webhook==0.0.15")
    host.shell(CHANGE_CONTRACT)
    assert take_verified_requests(receiver) == original


def take_fork_bodies(receiver: Receiver) -> list[str]:
    """Return the bodies with the values that differ between two runs replaced."""
    bodies = [json.loads(body) for _, body, *_ in take_verified_requests(receiver)]
    assert len({UUID(body["event_id"]) for body in bodies}) == len(bodies) == 4
    for body in bodies:
        body["event_id"] = None
        body["occurred_at"] = str(datetime.fromisoformat(body["occurred_at"]).tzinfo)
        if "modified_at" in body["object"]:
            body["object"]["modified_at"] = None
        if body["topic"].endswith("/delete") and "related" in body["object"]:
            body["object"]["related"] = None  # The fork reads the links after they were deleted.
    return sorted(map(json.dumps, bodies))


def test_cutover_from_the_fork(wheel: Path, postgres_url: str, stack: ExitStack):
    receiver = stack.enter_context(Receiver())
    host = Host("switching", stack, DATABASE_URL=stack.enter_context(made(postgres_url)))
    deploy(host, "django_webhook", "django-webhook2==0.11.0")
    host.manage("migrate", "--run-syncdb")
    host.shell(CREATE_WEBHOOKS.format(tokens=TOKENS, url=receiver.origin))

    def change_with_each_serializer() -> list[list[str]]:
        results = []
        for serializer in ("", "crm.models.public"):
            host.environment["SERIALIZER"] = serializer
            host.shell(CHANGE_CONTRACT)
            results.append(take_fork_bodies(receiver))
        return results

    complete, limited = change_with_each_serializer()
    assert all("modified_at" in body for body in complete)
    assert not any("reference" in body for body in limited)

    host.environment["FORK"] = "1"
    deploy(host, "webhooks_app", wheel)
    host.manage("migrate")
    assert "Imported: 3." in host.manage("webhooks_import", "django-webhook")
    assert change_with_each_serializer() == [complete, limited]
