"""Record which endpoints a pause of all sending holds. No table is rewritten."""

from django.db import migrations, models

from ._concurrently import AddField


def end_pause(apps, schema_editor):
    """The previous release ignores a pause, which must not return with the next upgrade."""
    marks = apps.get_model("webhooks_app", "PipelineLock").objects.using(schema_editor.connection.alias)
    marks.filter(name="sending_paused").delete()


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("webhooks_app", "0079_widenings_and_removals")]

    operations = [
        AddField(model_name="endpointstate", name="sending_paused_at", field=models.DateTimeField(null=True)),
        migrations.RunPython(migrations.RunPython.noop, end_pause, hints={"model_name": "pipelinelock"}),
    ]
