"""Record when a subscription was widened, and when a tenant was removed. No table is rewritten."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0078_payload_retention")]

    operations = [
        AddField(model_name="endpointstate", name="widened_at", field=models.DateTimeField(null=True)),
        AddField(
            model_name="tenant", name="removed_at", field=models.DateTimeField(editable=False, null=True)
        ),
    ]
