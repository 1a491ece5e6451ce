"""Store the attributes of events that are relayed from topics."""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0031_search_keys")]

    operations = [
        AddField(
            model_name="outboxentry",
            name="attributes",
            field=models.TextField(
                help_text="A JSON object with the attributes that are not in the envelope.", null=True
            ),
        ),
    ]
