import json
from io import StringIO

from django.core.management import BaseCommand, call_command
from django.utils import timezone

from webhooks_app import create_endpoint
from webhooks_app.models import Partner, TopicSubscription
from webhooks_app.runtime.ids import new_id


class Command(BaseCommand):
    help = "Create an endpoint, an API key and the rows that pages need. Print the credentials as JSON."

    def add_arguments(self, parser):
        parser.add_argument("url")

    def handle(self, url, **options):
        now, key = timezone.now(), StringIO()
        Partner.objects.create(pk="reseller").tenants.create(pk="acme")
        subscription = TopicSubscription.objects.create(
            public_id=new_id("sub"),
            url="redis://streams.example.com/orders",
            enabled=False,
            next_at=now,
            created_at=now,
            updated_at=now,
        )
        subscription.records.create(record_id="1-0", reason="not JSON", body=b"text", size=4, refused_at=now)
        endpoint, secret = create_endpoint(url, ["order.*"], tenant="acme")
        call_command("webhooks_apikey", "create", "--scope", "platform", stdout=key)
        return json.dumps({"endpoint": endpoint.public_id, "secret": secret, "key": key.getvalue().strip()})
