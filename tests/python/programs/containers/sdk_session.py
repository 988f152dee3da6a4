"""What Docker's SDK for Python must see of a daemon. The image `app` has `sh`, `cat`, `ls`, `sleep` and `agent`."""

import io
import socket
import tarfile
import tempfile
import time
from pathlib import Path

import docker
from docker.errors import APIError

IMAGE = "app"
client = docker.from_env()


def same(actual, expected):
    assert actual == expected, f"expected {expected!r}, got {actual!r}"


def status_of(action, *arguments, **options):
    try:
        action(*arguments, **options)
    except APIError as error:
        return error.status_code


def output_of(script, **options):
    return client.containers.run(IMAGE, ["sh", "-c", script], remove=True, **options).decode()


def lifecycle():
    script = "trap 'exit 7' TERM; echo one; sleep 1; echo two >&2; sleep 1; echo three; sleep 99 & wait"
    box = client.containers.create(IMAGE, ["sh", "-c", script], name="box", labels={"kind": "a"})
    same(status_of(client.containers.create, IMAGE, name="box"), 409)
    same([box.status, status_of(box.kill), status_of(box.exec_run, "ls")], ["created", 409, 409])
    box.start()
    lines = box.logs(stream=True, follow=True)
    same([next(lines) for _ in range(3)], [b"one\n", b"two\n", b"three\n"])
    same([box.logs(stdout=False), box.logs(tail=1)], [b"two\n", b"three\n"])
    same(box.logs(since=time.time() - 0.7), b"three\n")
    same([it.name for it in client.containers.list(filters={"label": "kind=a"})], ["box"])
    same([client.containers.list(filters={"label": "kind=b"}), status_of(box.remove)], [[], 409])
    box.stop()
    same([box.wait()["StatusCode"], list(lines)], [7, []])
    box.remove()
    same([status_of(box.reload), status_of(client.images.get, "absent")], [404, 404])


def commands_and_files():
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        entry = tarfile.TarInfo("new/large")
        entry.size = 1 << 20
        writer.addfile(entry, io.BytesIO(bytes(range(256)) * 4096))
    check = {"test": ["CMD", "ls", "/tmp/new"], "interval": 10**9}
    box = client.containers.create(IMAGE, healthcheck=check)
    same([box.put_archive("/tmp", archive.getvalue()), status_of(box.put_archive, "/no", b"")], [True, 404])
    box.start()
    script = ["sh", "-c", "echo $A $PWD; id -un >&2; exit 3"]
    result = box.exec_run(script, environment={"A": "b"}, workdir="/tmp", user="app", demux=True)
    same(tuple(result), (3, (b"b /tmp\n", b"app\n")))
    stream = box.exec_run("cat", stdin=True, socket=True).output._sock
    stream.sendall(b"typed")
    stream.shutdown(socket.SHUT_WR)
    same(stream.makefile("rb").read(), b"\1\0\0\0\0\0\0\5typed")
    chunks, facts = box.get_archive("/tmp/new")
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as reader:
        same([facts["name"], reader.extractfile("new/large").read()], ["new", bytes(range(256)) * 4096])
    same(status_of(box.get_archive, "/no"), 404)
    time.sleep(3)
    box.reload()
    same(box.health, "healthy")
    box.remove(force=True)


def networks_and_ports():
    network = client.networks.create("lan", labels={"kind": "a"})
    server = client.containers.run(IMAGE, detach=True, ports={"80/tcp": None}, environment={"WHO": "me"})
    network.connect(server, aliases=["web"])
    same([output_of("agent web 'echo $WHO'", network="lan"), status_of(network.remove)], ["me\n", 403])
    server.reload()
    with socket.create_connection(("localhost", server.ports["80/tcp"][0]["HostPort"])) as connection:
        connection.sendall(b"echo $WHO\n")
        same(connection.recv(9), b"me\n")
    same([it.name for it in client.networks.list(filters={"label": "kind"})], ["lan"])
    server.remove(force=True)
    network.remove()


def mounts():
    writer = client.containers.run(IMAGE, ["sh", "-c", "echo kept >/v/a"], volumes=["data:/v"], detach=True)
    writer.wait()
    same(status_of(client.volumes.get("data").remove), 409)
    writer.remove()
    same([output_of("ls /tmp"), output_of("cat /w/a", volumes=["data:/w"])], ["", "kept\n"])
    client.volumes.get("data").remove()
    same(output_of("ls /w", volumes=["data:/w"]), "")
    client.volumes.get("data").remove()
    folder = tempfile.mkdtemp()
    Path(folder, "a").write_text("bound\n")
    same(output_of("cat /b/a /c", volumes=[f"{folder}:/b:ro", f"{folder}/a:/c:ro"]), "bound\nbound\n")
    same(output_of("exec 2>&-; echo new >/b/a; cat /b/a", volumes=[f"{folder}:/b:ro"]), "bound\n")


if not client.images.list(IMAGE):
    client.images.pull(IMAGE)
for part in (lifecycle, commands_and_files, networks_and_ports, mounts):
    part()
print("done")
