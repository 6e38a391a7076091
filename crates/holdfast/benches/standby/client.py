"""Commits rows through SQLAlchemy's default pool from four threads, and prints the time of each commit in milliseconds."""

import os
import threading
import time

from sqlalchemy import create_engine, exc, text

engine = create_engine(os.environ["DATABASE_URL"])


def write():
    while True:
        try:
            with engine.begin() as connection:
                connection.execute(text("insert into visits default values"))
            os.write(1, b"%d\n" % (time.time() * 1000))
        except exc.DBAPIError:
            pass
        time.sleep(0.05)


with engine.begin() as connection:
    connection.execute(text("create table if not exists visits (at timestamptz default now())"))
for _ in range(4):
    threading.Thread(target=write).start()
