"""Index events by identity, and add columns that say whom a rejected record is about.

Existing records get no values, so any erasure still covers them.
"""

from django.db import migrations, models

from ._concurrently import AddField, AddIndex

LENGTHS = {"tenant_id": 128, "identity_id": 128, "subject": 256, "owner_kind": 64, "owner_id": 128}


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0066_test_failed_at")]

    operations = [
        *(
            AddField(
                model_name="refusedrecord", name=name, field=models.CharField(max_length=length, null=True)
            )
            for name, length in LENGTHS.items()
        ),
        AddIndex(
            model_name="event",
            index=models.Index(
                fields=["identity_id", "tenant_id"],
                name="webhooks_event_by_identity",
                condition=models.Q(identity_id__isnull=False),
            ),
        ),
    ]
