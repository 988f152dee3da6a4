"""Starts Redis and PostgreSQL with Testcontainers."""

import psycopg
from testcontainers.community.postgres import PostgresContainer
from testcontainers.community.redis import RedisContainer

with RedisContainer("redis:7") as cache, PostgresContainer("postgres:15", driver=None) as database:
    client = cache.get_client()
    client.set("river", "Hister")
    with psycopg.connect(database.get_connection_url()) as connection:
        print(connection.execute("SELECT upper(%s)", [client.get("river").decode()]).fetchone()[0])
