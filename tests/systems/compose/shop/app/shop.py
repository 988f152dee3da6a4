"""A shop that stores orders in PostgreSQL, and hands them to a worker through Redis.

The variable BUG plants a mistake: `price` always shows, and `early-ack` shows only under faults.
"""

import contextlib
import os
import sys
import time
from pathlib import Path

import flask
import psycopg2
import redis

BUG = os.environ.get("BUG")
PASSWORD = Path(os.environ["PASSWORD_FILE"]).read_text().strip()
PRICES = {"tea": 3, "cake": 5}

app = flask.Flask(__name__)
queue = redis.Redis("queue", socket_timeout=5, decode_responses=True)


def query(statement, *values):
    connection = psycopg2.connect(
        password=PASSWORD, connect_timeout=3, keepalives_idle=2, keepalives_interval=1, tcp_user_timeout=5000
    )
    with contextlib.closing(connection), connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchone() if cursor.description else None


@app.put("/orders/<name>")
def place(name):
    order = flask.request.json
    if order["item"] not in PRICES:
        return {"error": "no such item"}, 422
    total = PRICES[order["item"]] * (1 if BUG == "price" else order["count"])
    query("INSERT INTO orders VALUES (%s, %s, %s, false) ON CONFLICT DO NOTHING", name, total, order["note"])
    queue.rpush("jobs", name)
    return {}, 202


@app.get("/orders/<name>")
def show(name):
    row = query("SELECT total, note, shipped FROM orders WHERE name = %s", name)
    return dict(zip(("total", "note", "shipped"), row)) if row else ({}, 404)


@app.get("/backlog")
def backlog():
    return {"jobs": queue.llen("jobs")}


def work():
    while True:
        try:
            ship_next()
        except (psycopg2.Error, redis.RedisError) as error:
            print(error, flush=True)
            time.sleep(1)


def ship_next():
    name = queue.blmove("jobs", "jobs", 2, "LEFT", "LEFT")
    if name is None:
        return
    if BUG == "early-ack":
        queue.lrem("jobs", 1, name)
    time.sleep(0.3)  # The parcel is packed.
    query("UPDATE orders SET shipped = true WHERE name = %s", name)
    queue.lrem("jobs", 1, name)


def migrate():
    query("CREATE TABLE orders (name text PRIMARY KEY, total int, note text, shipped bool)")


if __name__ == "__main__":
    {"work": work, "migrate": migrate}[sys.argv[1]]()
