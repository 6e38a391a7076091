"""A page that counts its visits in SQLite, PostgreSQL or Redis. The tests of incidents run it under Gunicorn, and break it."""

import contextlib
import json
import os
import pathlib
import random
import sqlite3

DATA = pathlib.Path(os.environ.get("DATA", "/tmp"))
ERROR_SHARE = float(os.environ.get("ERROR_SHARE", "0"))

leaked_connections = []


def read(name, default):
    try:
        return (DATA / name).read_bytes()
    except FileNotFoundError:
        return default


def connect():
    if "DATABASE_URL" in os.environ:
        import psycopg2

        return psycopg2.connect(os.environ["DATABASE_URL"], connect_timeout=3)
    return sqlite3.connect(DATA / "visits.db")


def execute(statement):
    with contextlib.closing(connect()) as connection:
        connection.cursor().execute(statement)
        connection.commit()


def count_visit():
    if random.random() < ERROR_SHARE:
        raise ValueError("this request was unlucky")

    if "REDIS_HOST" in os.environ:
        import redis

        redis.Redis(os.environ["REDIS_HOST"], socket_timeout=3).incr("visits")
    else:
        execute("insert into visits values (1)")


def leak_connections():
    """Keeps connections until the database refuses one."""
    with contextlib.suppress(Exception):
        while True:
            leaked_connections.append(connect())


def application(environ, start_response):
    status = "200 OK"
    match environ["PATH_INFO"]:
        case "/":
            count_visit()
        case "/leak":
            leak_connections()
        case "/release":
            leaked_connections.clear()
        case "/bug":
            raise ValueError("this page has always been broken")
        case _:
            status = "404 Not Found"

    page = read("page.txt", b"hello\n")
    start_response(status, [("Content-Type", "text/plain"), ("Content-Length", str(len(page)))])
    return [page]


settings = json.loads(read("settings.json", b"{}"))
cache = b"x" * (settings.get("cache_mib", 0) << 20)
execute("create table if not exists visits (count integer)")
