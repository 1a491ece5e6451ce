"""A customer verifies a URL with the challenge of Standard Webhooks."""

from django.urls import reverse
from standardwebhooks import Webhook

from tests.support.net.receiver import Reply
from webhooks_app import event_type
from webhooks_app.models import Endpoint

from .editing import portal, receiver

__all__ = ["portal", "receiver"]

SECRET = "whsec_" + "QUJD" * 8


def test_customer_is_led_from_each_failure_to_a_ready_endpoint(portal, receiver, configure):
    configure(URL_PROOF="standard")
    assert "webhook_challenge.py" in portal.add(url=receiver.url("acme"), secret=SECRET).text
    path = f"/portal/{Endpoint.objects.get().public_id}/test/"

    def test_with(secret):
        def respond(request):
            value = Webhook(secret).endpoint_verification_response(request.headers["webhook-challenge"])
            return Reply(204, headers={"webhook-challenge-response": value})

        receiver.on("acme", respond)
        return portal.client.post(path, follow=True).text

    page = portal.client.post(path, follow=True).text
    assert "Your server did not respond to the challenge" in page
    assert "with the header webhook-challenge-response" in page
    assert "Your server returned a wrong response to the challenge" in test_with("whsec_" + "REVG" * 8)
    page = test_with(SECRET)
    assert ("is ready" in page, "Example" in page) == (True, False)


def test_example_leads_to_the_test_that_enables_the_endpoint(portal, receiver, configure):
    configure(URL_PROOF="standard")
    event_type("order.paid", example={"id": 1})
    portal.add(url=receiver.url("acme"))
    values = {"webhook": Endpoint.objects.get().public_id, "event_type": "order.paid"}
    page = portal.client.post(reverse("webhooks_portal:example"), values, follow=True).text
    assert "A successful test event enables the endpoint." in page
    assert "Enable it to receive events." not in page
