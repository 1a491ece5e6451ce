"""Add nullable columns for a tenant's own rate limit."""

from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import migrations, models

from ._concurrently import AddField


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0051_idle_latency")]

    operations = [
        AddField(
            model_name="tenant",
            name="rate_burst",
            field=models.PositiveIntegerField(
                blank=True,
                help_text="The number of requests allowed immediately after an idle period. The default is the rate.",
                null=True,
                validators=[MinValueValidator(1), MaxValueValidator(1000000)],
                verbose_name="burst",
            ),
        ),
        AddField(
            model_name="tenant",
            name="rate_per_second",
            field=models.FloatField(
                blank=True,
                help_text="The combined rate to this tenant's endpoints. Leave blank to use TENANT_RATE_LIMIT.",
                null=True,
                validators=[MinValueValidator(0.001), MaxValueValidator(100000.0)],
                verbose_name="requests per second",
            ),
        ),
    ]
