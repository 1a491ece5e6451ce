"""Event types that contain `-`, `/` or `:` reach receivers unchanged."""

from urllib.parse import urljoin

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http_event

from tests.support.actions.builders import make_endpoint
from webhooks_app import event_type


@pytest.mark.parametrize("format", ["cloudevents", "cloudevents-binary"])
@pytest.mark.parametrize(
    ("name", "pattern"),
    [
        ("com.my-shop.order.paid", "com.my-shop.*"),
        ("orders/create", "orders/*"),
        ("order:paid", "order:*"),
        ("https://example.com/./paid", "*"),
    ],
)
def test_type_and_schema_url_arrive(product, db, client, consumer, emit, format, name, pattern):
    product(SITE_URL="https://www.example.com")
    event_type(name, schema={"title": name})
    make_endpoint(url=consumer.url, format=format, events=[pattern])
    emit(type=name)
    (request,) = consumer.requests
    event = from_http_event(HTTPMessage(dict(request.headers), request.body))
    assert event.get_type() == name
    # urljoin() normalizes the path, as HTTP clients do.
    path = urljoin("/", event.get_dataschema().removeprefix("https://www.example.com"))
    assert client.get(path).json() == {"title": name}
