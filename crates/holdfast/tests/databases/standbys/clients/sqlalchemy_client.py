"""Commits rows through SQLAlchemy's default pool, and prints a line for each."""

import os
import time

from sqlalchemy import create_engine, exc, text

engine = create_engine(os.environ["DATABASE_URL"])

while True:
    try:
        with engine.begin() as connection:
            connection.execute(text("insert into visits values ('sqlalchemy')"))
        print("written", flush=True)
    except exc.DBAPIError as error:
        print("failed:", error, flush=True)
    time.sleep(0.05)
