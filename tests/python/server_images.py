"""Images of Redis and PostgreSQL that behave like the official ones, from this machine's programs."""

from __future__ import annotations

import shutil
from pathlib import Path

from images import PATH, Image, Layer, base

POSTGRES_ENTRYPOINT = """#!/bin/sh -e
user=${POSTGRES_USER:-postgres}
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    echo "$POSTGRES_PASSWORD" >/tmp/password
    initdb --no-sync --no-locale -E UTF8 -U "$user" --pwfile /tmp/password -A trust >/dev/null
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
    [ "${POSTGRES_DB:-$user}" = postgres ] ||
        echo "CREATE DATABASE \\"${POSTGRES_DB:-$user}\\"" | postgres --single postgres >/dev/null
    # The official image does this with a temporary server, so libraries wait for the second such line.
    echo "database system is ready to accept connections"
fi
exec "$@"
"""
# By these, the libraries see from inside whether a port is open.
TOOLS = ("awk", "cat", "grep")


def redis(name: str = "redis:7") -> Image:
    programs = [Path(shutil.which(it) or it).resolve() for it in ("redis-server", "redis-cli")]
    layer = Layer().in_place(*programs).folder("/data")
    path = f"PATH={programs[0].parent}:{PATH}"
    ports: dict[str, object] = {"6379/tcp": {}}
    # The official image switches this mode off in the source.
    layer.file(
        "/entrypoint", '#!/bin/sh\n[ "$1" != redis-server ] || exec "$@" --protected-mode no\nexec "$@"\n'
    )
    start = {"Entrypoint": ["/entrypoint"], "Cmd": ["redis-server"], "WorkingDir": "/data"}
    return Image(name, base(*TOOLS), layer, Env=[path], ExposedPorts=ports, **start)


def postgres(name: str = "postgres:15") -> Image:
    home = max(Path("/usr/lib/postgresql").iterdir())
    programs = [home / "bin" / it for it in ("initdb", "pg_isready", "postgres", "psql")]
    modules = [home / "lib" / it for it in ("dict_snowball.so", "plpgsql.so")]
    shared = [it for it in Path("/usr/share/postgresql", home.name).iterdir() if it.name != "man"]
    layer = Layer().in_place(
        *programs, *modules, *shared, *(Path("/usr/share/zoneinfo", it) for it in ("UTC", "Etc/UTC"))
    )
    layer.file("/usr/bin/locale", "#!/bin/sh\necho C\n").file("/entrypoint", POSTGRES_ENTRYPOINT)
    for folder in ("/var/lib/postgresql/data", "/var/run/postgresql"):
        layer.folder(folder, 0o700, owner=(999, 999))
    variables = [f"PATH={home}/bin:{PATH}", "PGDATA=/var/lib/postgresql/data"]
    start = {"Entrypoint": ["/entrypoint"], "Cmd": ["postgres"], "StopSignal": "SIGINT", "User": "app"}
    return Image(name, base(*TOOLS), layer, Env=variables, ExposedPorts={"5432/tcp": {}}, **start)
