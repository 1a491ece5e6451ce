"""Index jobs by tenant and by partner."""

from django.db import migrations, models

from ._concurrently import AddIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0015_tests_ignored_and_copies")]

    operations = [
        AddIndex(
            model_name="job", index=models.Index(fields=["tenant_id", "id"], name="webhooks_job_by_tenant")
        ),
        AddIndex(
            model_name="job", index=models.Index(fields=["partner_id", "id"], name="webhooks_job_by_partner")
        ),
    ]
