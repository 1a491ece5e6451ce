"""Follow the squashed migration, so that a project's migrations depend on this one instead."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("webhooks_app", "0068_telemetry")]
