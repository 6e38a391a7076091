"""Commits rows as a Django app with persistent connections does, and prints a line for each."""

import os
import time
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core import signals
from django.db import Error, connection

url = urlsplit(os.environ["DATABASE_URL"])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": "app",
    "USER": url.username,
    "PASSWORD": url.password,
    "HOST": url.hostname,
    "CONN_MAX_AGE": None,
}
settings.configure(DATABASES={"default": database})
django.setup()

while True:
    signals.request_started.send(None)
    try:
        connection.cursor().execute("insert into visits values ('django')")
        print("written", flush=True)
    except Error as error:
        print("failed:", error, flush=True)
    signals.request_finished.send(None)
    time.sleep(0.05)
