"""Add an index of the stored filter previews, so that an erasure does not read all idempotency records."""

from django.db import migrations, models
from django.db.models.expressions import RawSQL

from ._concurrently import AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0049_http_batches")]

    operations = [
        AddIndex(
            model_name="idempotencyrecord",
            index=models.Index(
                condition=models.Q(RawSQL("path LIKE '%%/preview-filter'", (), models.BooleanField())),
                fields=["id"],
                name="webhooks_idempotency_preview",
            ),
        ),
    ]
