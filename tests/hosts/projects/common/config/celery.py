from celery import Celery

from webhooks_app import beat_schedule

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.beat_schedule.update(beat_schedule())


@app.task(name="shop.report")
def report() -> None:
    print("The shop's own periodic task ran.")
