"""Docker's Engine API inside a run, as Testcontainers and Docker's SDK use it."""

import functools
import json
import shutil
import textwrap
from pathlib import Path

import server_images
from compose_support import AGENT, WithImages, WithProject, image
from images import Layer, save
from systems import CHECKOUT, EXAMPLES
from tiers import release_only

PROGRAMS = Path(__file__).resolve().parents[1] / "programs" / "containers"
MODULES = CHECKOUT / "target" / "ci-node" / "node_modules"
# It has the libraries.
PYTHON = str(CHECKOUT / "target" / "ci-python" / "bin" / "python")
# A client that starts much faster than an SDK.
CLIENT = """
import json, os, socket, subprocess, time
def call(method, path, body=None):
    text = json.dumps(body or {})
    with socket.create_connection(("localhost", int(os.environ["DOCKER_HOST"].split(":")[2]))) as own:
        own.sendall(f"{method} /v1.41{path} HTTP/1.0\\r\\nContent-Length: {len(text)}\\r\\n\\r\\n{text}".encode())
        return json.loads(own.makefile("rb").read().partition(b"\\r\\n\\r\\n")[2] or "null")
def start(image, port=80, **settings):
    ports = {"PortBindings": {f"{port}/tcp": [{}]}}
    name = call("POST", "/containers/create", {"Image": image, "HostConfig": ports, **settings})["Id"]
    call("POST", f"/containers/{name}/start")
    ports = call("GET", f"/containers/{name}/json")["NetworkSettings"]["Ports"]
    return name, ("localhost", int(ports[f"{port}/tcp"][0]["HostPort"]))
def same(actual, expected):
    assert actual == expected, f"expected {expected!r}, got {actual!r}"
"""


@functools.cache
def servers():
    return server_images.redis(), server_images.postgres()


class WithSuite(WithImages):
    def setUp(self):
        super().setUp()
        self.variables["NODE_PATH"] = str(MODULES)
        self.put("requirements.txt", "testcontainers\n")

    def script(self, text, *flags, status=0):
        self.put("suite.py", CLIENT + textwrap.dedent(text))
        return self.ovid("--seed", 1, *flags, "--", "python3", "-S", "suite.py", status=status)

    def printed(self):
        return next((self.folder / ".ovid-store/latest/node-logs").glob("test-*.out")).read_text()


class Libraries(WithSuite):
    def setUp(self):
        super().setUp()
        self.require(PYTHON)

    def repeats(self, program, name, expected):
        """A single seed runs twice, and reports a difference."""
        shutil.copy(PROGRAMS / name, self.folder)
        shown = self.report("--seed", 1, "--jobs", 1, "--", program, name, status=0)["shown"]
        self.assertTrue(shown["repeatable"], shown["text"])
        self.assertEqual(self.printed(), expected)

    def test_testcontainers_for_python_starts_redis_and_postgresql(self):
        save(self.folder / "images.tar", *servers())
        self.repeats(PYTHON, "servers.py", "HISTER\n")

    @release_only
    def test_testcontainers_for_node_starts_redis_and_postgresql(self):
        save(self.folder / "images.tar", *servers())
        self.repeats("node", "servers.js", "HISTER\n")

    def test_the_sdk_for_python_sees_a_daemon(self):
        save(self.folder / "images.tar", image())
        self.repeats(PYTHON, "sdk_session.py", "done\n")

    @release_only
    def test_the_example_finds_the_bug_in_its_retry(self):
        save(self.folder / "images.tar", server_images.redis())
        shutil.copytree(EXAMPLES / "testcontainers", self.folder, dirs_exist_ok=True)
        words = ("--seeds", 3, "--jobs", 1, "--faults", "reset", "--", PYTHON, "-m", "pytest")
        shown = self.report(*words, status=1)["shown"]
        self.assertRegex(shown["text"], r"(?s)test_each_order_takes_one_item.*reset")
        self.assertRegex(shown["text"], r"^Cause: .*reset")
        self.check_replay(shown)


class Requests(WithSuite):
    def setUp(self):
        super().setUp()
        save(self.folder / "images.tar", image())

    def test_an_unsupported_request_names_itself_and_leaves_no_verdict(self):
        bind = "'POST', '/containers/create', {'Image': 'app', 'HostConfig': {'Binds': "
        for request, why in [
            ("'GET', '/events'", "`GET /events`"),
            ("'POST', '/containers/create', {'Image': 'app', 'Tty': True}", '"Tty": true'),
            ("'POST', '/images/create?fromImage=redis&tag=7'", "`docker pull redis:7`"),
            (f"{bind}['/etc/passwd:/a']}}}}", "/etc/passwd is not among the test's own files"),
            (f"{bind}['/etc/absent:/a']}}}}", "/etc/absent is not among the test's own files"),
        ]:
            with self.subTest(request):
                self.assertIn(why, self.script(f"call({request})", status=2))

    def test_too_much_input_leaves_no_verdict(self):
        script = """
            name, _ = start("app")
            command = call("POST", f"/containers/{name}/exec", {"Cmd": ["id"], "AttachStdin": True})["Id"]
            with socket.create_connection(("localhost", 2375)) as own:
                own.sendall(f"POST /exec/{command}/start HTTP/1.1\\r\\n\\r\\n".encode())
                own.recv(999)
                for _ in range(80):
                    own.sendall(bytes(1 << 20))
                own.shutdown(socket.SHUT_WR)
                own.makefile("rb").read()
        """
        self.assertIn("up to 64 MiB of input", self.script(script, status=2))

    def test_a_request_waits_until_the_answer_before_it_has_left(self):
        self.script("""
            open("/tmp/large", "wb").write(bytes(12 << 20))
            name, _ = start("app", HostConfig={"Binds": ["/tmp/large:/large"], "PortBindings": {"80/tcp": []}})
            with socket.create_connection(("localhost", 2375)) as own:
                own.sendall(f"GET /containers/{name}/archive?path=/large HTTP/1.1\\r\\n\\r\\n".encode())
                own.sendall(f"DELETE /containers/{name}?force=1 HTTP/1.0\\r\\n\\r\\n".encode())
                time.sleep(1)
                same(len(call("GET", "/containers/json")), 1)
                assert len(own.makefile("rb").read()) > 12 << 20
            same(call("GET", "/containers/json"), [])
        """)

    def test_a_deeper_mount_hides_a_part_of_a_bind_also_after_a_wipe(self):
        for path in ["conf/app.yml", "conf/other.yml", "conf/data/hidden", "test.yml"]:
            self.put(path, f"{path}\n")
        self.script("""
            here = os.getcwd()
            binds = [f"{here}/test.yml:/conf/app.yml", f"{here}/conf:/conf", "data:/conf/data", "/tmp/a/b:/new"]
            name, _ = start("app", HostConfig={"Binds": binds, "PortBindings": {"80/tcp": []}})
            def inside(script):
                return subprocess.check_output(["docker", "exec", name, "sh", "-c", script], text=True).split()
            look = "cat /conf/app.yml /conf/other.yml; ls /conf/data; ls /new"
            same(inside(look), ["test.yml", "conf/other.yml"])
            inside("echo changed >/conf/other.yml")
            subprocess.run(["ovid-control", "wipe", name], check=True)
            same(inside(look), ["test.yml", "conf/other.yml"])
        """)

    def test_only_valid_names_of_images_reach_an_engine(self):
        asked = self.outside / "asked"
        self.put(self.outside / "bin/docker", f'#!/bin/sh\n[ $1 = image ] && echo "$5" >>{asked}\nexit 1\n')
        valid = ["abc123", "docker:dind", "my.host:5000/a__b/c-d:V1.0", f"a@sha256:{'0' * 64}", "0" * 64]
        invalid = ["-h", "oci", "oci:a", "dir:/tmp", "docker-archive:a.tar", "containers-storage:[vfs@/a]b"]
        invalid += ["docker://a", "sha256:abc", "../a", "App", "a b", "a:", "a@b"]
        self.script(f"""
            for names, why in [({valid}, "No such image"), ({invalid}, "Invalid reference format")]:
                for name in names:
                    same(call("POST", "/containers/create", dict(Image=name))["message"], why + ": " + name)
            with socket.create_connection(("localhost", 2375)) as own:
                own.sendall(b"GET /images/oci:a/json HTTP/1.0\\r\\n\\r\\n")
                same(own.recv(12), b"HTTP/1.1 400")
        """)
        self.assertEqual(asked.read_text().split(), ["abc123:latest", *valid[1:]])

    def test_a_suite_without_such_a_library_gets_no_daemon(self):
        (self.folder / "requirements.txt").unlink()
        self.script(f"same(os.environ['DOCKER_HOST'], {self.variables['DOCKER_HOST']!r})")
        self.put("Shop.csproj", '<PackageReference Include="Testcontainers" />')
        self.script("same(call('GET', '/containers/json'), [])")

    def test_the_reaper_removes_what_a_client_has_left(self):
        self.script("""
            own, address = start("testcontainers/ryuk:0.8.1", 8080)
            # Testcontainers for Go looks for the port from inside.
            probe = ["bash", "-c", "grep -qi :1f90 /proc/net/tcp && </dev/tcp/localhost/8080"]
            probe = call("POST", f"/containers/{own}/exec", {"Cmd": probe})["Id"]
            call("POST", f"/exec/{probe}/start", {"Detach": True})
            time.sleep(1)
            same(call("GET", f"/exec/{probe}/json")["ExitCode"], 0)
            start("app", Labels={"session": "1"})
            kept, _ = start("app", Labels={"session": "2"})
            with socket.create_connection(address) as reaper:
                reaper.sendall(b"label=session%3D1\\n")
                same(reaper.recv(9), b"ACK\\n")
                time.sleep(20)
                same(len(call("GET", "/containers/json")), 3)
            time.sleep(11)
            same([it["Id"] for it in call("GET", "/containers/json?all=1")], [kept])
        """)

    def test_an_image_comes_from_an_archive_then_from_an_engine_then_from_the_cache(self):
        def runs(name):
            return self.script(f"same(call('GET', '/images/app/json')['Config'].get('User'), {name!r})")

        self.assertNotIn("cache has", runs(None))
        (self.folder / "images.tar").unlink()
        self.assertIn("only ovid's cache has app", runs(None))
        newer = image(Layer().file("/newer"), User="app")
        archive = save(self.outside / "saved.tar", newer)
        self.put(
            self.outside / "bin/podman", f"#!/bin/sh\n[ $1 = save ] && cat {archive} || echo {newer.id}\n"
        )
        self.assertNotIn("cache has", runs("app"))

    def test_a_test_loses_replies_and_cuts_one_direction(self):
        self.script("""
            name, address = start("app")
            def control(*words):
                subprocess.run(["ovid-control", *words], check=True)
            def ask(script, own=None):
                own = own or socket.create_connection(address, 1)
                own.sendall(f"{script}\\n".encode())
                try:
                    return own.recv(99).decode()
                except OSError as error:
                    return type(error).__name__
            def count():
                return ask("echo $(cat /tmp/calls); exit")
            time.sleep(1)
            control("lose-replies", name, "2")
            replies = [ask("echo a >>/tmp/calls; echo ok; exit") for _ in range(3)]
            same([replies, count()], [["ConnectionResetError"] * 2 + ["ok\\n"], "a a a\\n"])
            for direction in ["from", "to"]:
                own = socket.create_connection(address, 1)
                time.sleep(0.1)
                control("cut", direction, name)
                same(ask(f"echo {direction} >>/tmp/calls; echo ok; exit", own), "TimeoutError")
                calls = subprocess.check_output(["docker", "exec", name, "cat", "/tmp/calls"])
                same(calls.split()[3:], [b"from"])
                control("heal")
                own.settimeout(30)
                same(own.recv(9), b"ok\\n")
        """)

    def test_a_flag_gives_the_containers_faults_and_the_sweep(self):
        script = """
            _, address = start("app")
            time.sleep(0.5)
            for _ in range(9):
                try:
                    with socket.create_connection(address) as own:
                        own.sendall(b"echo a >>/tmp/calls; echo $(cat /tmp/calls); exit\\n")
                        reply = own.recv(99)
                    break
                except OSError:
                    time.sleep(0.1)
            same(reply, b"a\\n")
        """
        self.put("suite.py", CLIENT + textwrap.dedent(script))
        words = ("--seeds", 3, "--jobs", 1, "--faults", "reset", "--", "python3", "-S", "suite.py")
        shown = self.report(*words, status=1)["shown"]
        self.assertRegex(shown["text"], r"(?s)got b'a a.*reset")
        self.assertRegex(shown["text"], r"^Cause: .*reset")
        self.check_replay(shown)


class Sidecars(WithProject):
    def test_a_sidecar_shares_the_addresses_and_ports_of_its_service(self):
        services = {
            "web": {"image": "app", "environment": {"WHO": "web"}, "ports": ["8081:81"]},
            "side": {"image": "other", "network_mode": "service:web", "environment": {"WHO": "side"}},
            "client": {"image": "app"},
        }
        other = image(
            Layer().compiled("/usr/bin/agent81", AGENT.replace('"80"', '"81"')),
            name="other",
            Cmd=["agent81", "serve"],
        )
        save(self.folder / "images.tar", image(), other)
        script = """
            same "$(agent localhost 'echo $WHO' 8081)" side
            same "$(agent client 'agent web "echo \\$WHO" 81')" side
            same "$(agent web 'agent localhost "echo \\$WHO" 81')" side
            same "$(docker compose exec -T side agent 127.0.0.1 'echo $WHO')" web
            same "$(docker compose exec -T side agent client 'echo ok')" ok
            same "$(docker compose exec -T side agent serve 2>&1)" "bind: Address already in use"
            ovid-control disconnect web
            same "$(docker compose exec -T side agent 127.0.0.1 'echo $WHO')" web
            same "$(docker compose exec -T side agent client 'echo ok')" unreachable
            ovid-control heal
        """
        self.project("\n".join(f"{name}: {json.dumps(keys)}" for name, keys in services.items()), script)
        self.passes()
