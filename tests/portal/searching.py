"""Search the list of deliveries."""

from django.test import Client

LIST = "/portal/deliveries/"


def find(client: Client, **query: str) -> list[str]:
    """Return the IDs on the portal's first page, after checking that the API returns the same."""
    ids = [row.delivery.public_id for row in client.get(LIST, query).context["rows"]]
    if "type" in query:
        query["event_type"] = query.pop("type")
    assert [each["id"] for each in client.get("/webhooks/v1/deliveries", query).json()["data"]] == ids
    return ids
