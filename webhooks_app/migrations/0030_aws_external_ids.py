"""Add the table of external IDs for IAM roles."""

from django.db import migrations, models

from ._concurrently import CreateModel


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("webhooks_app", "0029_incidents"),
    ]

    operations = [
        CreateModel(
            name="AwsExternalId",
            fields=[
                ("owner_digest", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("value", models.CharField(max_length=36)),
            ],
            options={"default_permissions": ()},
        ),
    ]
