"""Add the table of external IDs for IAM roles."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("webhooks_app", "0029_incidents"),
    ]

    operations = [
        migrations.CreateModel(
            name="AwsExternalId",
            fields=[
                ("owner_digest", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("value", models.CharField(max_length=36)),
            ],
            options={"default_permissions": ()},
        ),
    ]
