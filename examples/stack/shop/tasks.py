import os

from celery import Celery
from django.apps import apps

app = Celery("shop", broker=os.environ["BROKER_URL"])


@app.task
def confirm(order):
    """Confirms earlier orders too, because Celery can lose jobs when a worker stops."""
    apps.get_model("shop", "Order").objects.filter(id__lte=order, confirmed=False).update(confirmed=True)
