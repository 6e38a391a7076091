import os

from celery import Celery
from django.apps import apps

app = Celery("shop", broker=os.environ["BROKER_URL"])


@app.task
def confirm(order):
    apps.get_model("shop", "Order").objects.filter(id=order).update(confirmed=True)
