"""Answers with the milliseconds that its own start and its query have taken."""

import time
from pathlib import Path

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path

DATABASE = {
    "ENGINE": "django.db.backends.postgresql",
    "HOST": "db",
    "NAME": "shop",
    "USER": "shop",
    "PASSWORD": "only-for-this-bench",
}
settings.configure(
    ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECRET_KEY="unused", TIME_ZONE="UTC", DATABASES={"default": DATABASE}
)


def index(request):
    began = time.time()
    with connection.cursor() as cursor:
        cursor.execute("select 1")
    return HttpResponse(f"own {(start_seconds + time.time() - began) * 1000}\n")


urlpatterns = [path("", index)]
application = get_wsgi_application()
# The driver is loaded here, so that it counts as a part of the start.
connection.vendor
start_seconds = time.time() - float(Path("/dev/shm/began").read_text())
