"""Do nothing, so that projects depend on this migration instead of the squashed one."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("webhooks_app", "0068_telemetry")]
