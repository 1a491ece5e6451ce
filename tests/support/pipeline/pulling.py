"""A consumer that uses a pull endpoint through the REST API."""

import json

from django.db import transaction

from tests.support.api.client import Api
from webhooks_app import emit, endpoints
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.worker import inline


def make_api(scope="platform", scope_id=None, permissions=PERMISSIONS):
    key = create_api_key(
        operator("command", "tests"), scope=scope, scope_id=scope_id, permissions=permissions
    )
    return Api(key.key)


class Consumer:
    def __init__(self, tenant="acme", client=Api, **options):
        self.endpoint, self.secret, self.token = endpoints.create_pull(["order.*"], tenant, **options)
        self.path = f"/webhooks/{self.endpoint.public_id}"
        self.api = client(self.token)

    def pull(self, **body):
        response = self.api.post(f"{self.path}/pull", body)
        assert response.status_code == 200, response.content
        return response.json()["data"]

    def ack(self, messages):
        response = self.api.post(f"{self.path}/ack", {"ids": [message["id"] for message in messages]})
        assert response.status_code == 200, response.content
        return response.json()["acknowledged"]

    def nack(self, messages, **body):
        return self._post_leases("nack", messages, body)["released"]

    def extend(self, messages, **body):
        return self._post_leases("extend", messages, body)["extended"]

    def _post_leases(self, operation, messages, body):
        lease_ids = [message["lease_id"] for message in messages]
        response = self.api.post(f"{self.path}/{operation}", {"lease_ids": lease_ids, **body})
        assert response.status_code == 200, response.content
        return response.json()

    def take(self, **body):
        messages = self.pull(**body)
        self.ack(messages)
        return numbers(messages)

    def health(self):
        return make_api().get(f"{self.path}/health").json()

    def count(self):
        account = self.health()["undelivered"]
        return account["waiting"], account["retrying"], account["missed"]


def send(*values, tenant="acme", **options):
    with transaction.atomic():
        ids = [emit("order.paid", {"n": value}, tenant=tenant, **options).id for value in values]
    inline.run()
    return ids


def numbers(messages):
    return [json.loads(message["body"])["data"]["n"] for message in messages]
