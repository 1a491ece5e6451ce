from django.test import TestCase, override_settings

from webhooks_app.models import OutboxEntry

from .checkout import pay


class UnavailableReplica:
    def db_for_read(self, model, **hints):
        return "replica" if model is OutboxEntry else None


class CheckoutTests(TestCase):
    @override_settings(DATABASE_ROUTERS=[UnavailableReplica()])
    def test_payment_emits_an_event(self):
        pay("tea", lambda: None)
        assert OutboxEntry.objects.filter(type="order.paid").count() == 1
