"""Add columns for the offers of pull endpoints.

PostgreSQL rewrites no table. SQLite rebuilds the table of endpoint states.
"""

from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0064_inbound_accounts")]

    operations = [
        AddField(model_name="delivery", name="offered_at", field=models.DateTimeField(null=True)),
        AddField(model_name="delivery", name="max_offer_size", field=models.SmallIntegerField(null=True)),
        AddField(
            model_name="endpointstate",
            name="offer_credit",
            field=models.SmallIntegerField(db_default=0, default=0),
        ),
    ]
