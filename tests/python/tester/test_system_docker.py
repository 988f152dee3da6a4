"""A suite creates and controls containers with the stand-in for `docker`."""

import json
import textwrap
from pathlib import Path

from host_support import PRELUDE, SERVER, WithServers
from images import Image, base, save

SESSION = Path(__file__).parents[1] / "programs" / "docker_session.sh"
HELPERS = """import errno, shlex
def docker(line, status=0, **options):
    done = subprocess.run(["docker", *shlex.split(line)], capture_output=True, text=True, **options)
    assert done.returncode == status, done
    return done.stdout.strip()
def run(name, number):
    docker(f"run -d --rm --name {name} --net lan --ip 10.9.0.{number} -p {7000 + number}:80 server")
def at(number, expression="'up'"):
    with socket.create_connection(("localhost", 7000 + number)) as server:
        server.sendall(expression.encode())
        return server.recv(999).decode()
def dial(number, address):
    began = time.time()
    code = int(at(number, f"socket.socket().connect_ex(('{address}', 80))"))
    return errno.errorcode.get(code), round(time.time() - began)
docker("network create --subnet 10.9.0.0/16 lan")
"""
COMMAND = "[containers]\ncommands.server = 'python3 -S server.py'"


class WithDocker(WithServers):
    def ovid(self, *words, **options):
        return super().ovid(
            *words, XDG_CACHE_HOME=str(self.folder / "cache"), DOCKER_HOST="unix:///dev/null", **options
        )

    def suite(self, script, top=COMMAND):
        self.put("server.py", SERVER)
        self.put("suite.py", PRELUDE + HELPERS + textwrap.dedent(script))
        self.put("system.toml", f"images = []\n{top}\n[test]\nonce = 'python3 -S suite.py'\n")

    def add_image(self):
        save(self.folder / "box.tar", Image("box", base("cat", "sleep", "true", "id"), Cmd=["sleep", "999"]))
        self.edit("system.toml", "images = []", "images = ['box.tar']")


class Containers(WithDocker):
    def test_statuses_and_output_are_those_of_docker(self):
        self.put("session", SESSION.read_text())
        self.put(
            "system.toml",
            """images = []\ncontainers.commands.plain = '"$@"'\ntest.once = './session plain && ./session box'""",
        )
        self.add_image()
        self.assertRegex(self.passes(), "actions of docker +4 kill, 2 network connect")

    def test_addresses_names_and_ports_follow_the_containers(self):
        script = """
            run("left", 2)
            same(dial(2, "10.9.0.3"), ("EHOSTUNREACH", 3))
            subprocess.Popen("sleep 0.5; docker run -d --rm --name right --net lan -p 7003:80 server", shell=True)
            same(dial(2, "10.9.0.3"), (None, 1))
            same(at(3, "socket.gethostbyname(socket.gethostname()), reaches('left')"), "('10.9.0.3', True)")
            at(3, "save('note')")
            docker("network disconnect lan right")
            same(ask("localhost", port=7003), "refused")
            same(dial(2, "10.9.0.3"), ("EHOSTUNREACH", 38))
            docker("network create other")
            docker("network connect other right")
            same(at(2, "reaches('172.18.0.2')"), "False")
            docker("network connect lan right")
            same(at(2, "reaches('right'), reaches('10.9.0.3')"), "(True, True)")
            control("partition", "left")
            same(at(2, "reaches('right')"), "False")
            control("heal")
            peer = socket.create_connection(("localhost", 7003), 5)
            time.sleep(0.1)
            docker("kill right")
            same(peer.recv(1), b"")
            run("right", 4)
            same(ask("localhost", port=7003), "refused")
            same(at(4, "os.path.exists('note')"), "False")
            same(at(2, "socket.gethostbyname('right')"), "10.9.0.4")
        """
        self.suite(script)
        self.passes()

    def test_an_image_has_users_and_may_lack_its_program(self):
        script = """
            docker("run --rm box absent", status=127)
            same(docker("run --rm -u app -w /home/app --entrypoint sh box -c 'id -u; pwd'"), "999\\n/home/app")
            docker("run --rm box absent", status=127)
            front = subprocess.Popen("docker run --name front -p 7002:80 server".split())
            time.sleep(1)
            same(at(2), "up")
            data = bytes(range(256))
            same(subprocess.check_output("docker exec -i front cat".split(), input=data), data)
            front.terminate()
            same(front.wait(), 3)
        """
        self.suite(script)
        self.add_image()
        self.passes()

    def test_an_unsupported_request_neither_passes_nor_blames(self):
        self.suite("", COMMAND + "\ncount = 1")
        self.edit("system.toml", "python3 -S suite.py", "sh suite.sh")
        for request, why, status in [
            ("swarm init", "swarm", 0),
            ("run -d --privileged server", "--privileged", 1),
            ("build -t other .", "there is no image other", 1),
            ("create server", "raise `count`", 0),
            ("inspect -f {{.Mounts}} one", "the field .Mounts", 0),
            ("compose stop", "not the project", 1),
        ]:
            with self.subTest(request):
                self.put(
                    "suite.sh", f"docker create --name one server\ndocker {request}\necho $?\nexit {status}"
                )
                self.assertRegex(self.ovid("--seed", 1, status=2), f"cannot carry out `docker .*{why}")
                self.assertRegex((self.folder / "store/latest/node-logs/test-1-1.out").read_text(), "\n2\n")

    def test_planned_faults_restart_a_container_but_not_a_stopped_one(self):
        script = """
            run("left", 2)
            docker("run -d --name right server")
            docker("kill right")
            lives = set()
            for _ in range(40):
                lives.add(ask("localhost", "globals().setdefault('born', time.time())", 7002))
                time.sleep(0.25)
            same(docker("inspect -f {{.State.Status}} right"), "exited")
            assert len(lives - {"", "silent", "refused"}) > 1, lives
        """
        self.suite(script, f"faults = ['kill']\nfault-interval = 0.5\nlongest-fault = 1\n{COMMAND}")
        seeds = self.report("--seeds", 2, "--jobs", 1, "--crash-points", 0, status=0)["seeds"]
        self.assertEqual(self.report("--seed", 2, status=0)["seeds"][0]["hash"], seeds[1]["hash"])

    def test_a_phase_that_may_fail_leaves_no_containers_behind(self):
        self.suite("run('left', 2)\nsame(at(2), 'up')", f"time-limit = 2\n{COMMAND}")
        self.edit("system.toml", "once =", "phases = ['during', 'after']\ncases.leaky =")
        self.assertGreater(self.passes().count("docker run left"), 1)


class Services(WithDocker):
    def project(self, script):
        services = {
            "db": {
                "command": ["sh", "-c", "sleep 2; echo ready; echo x >>/data/starts; : >/tmp/up; sleep 999"],
                "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
                "healthcheck": {"test": ["CMD", "cat", "/tmp/up"], "interval": "1s", "retries": 9},
            },
            "web": {"user": "app", "init": True, "depends_on": {"db": {"condition": "service_healthy"}}},
        }
        services = {name: {"image": "box", **keys} for name, keys in services.items()}
        self.put("compose.json", json.dumps({"name": "shop", "services": services, "volumes": {"data": {}}}))
        self.suite(script, "compose = 'compose.json'")
        self.add_image()

    def test_compose_controls_the_services(self):
        script = """
            def states():
                return docker("ps -a --format {{.State}}").split()
            docker("compose kill -s TERM web")
            same(docker("wait shop-web-1"), "143")
            docker("compose stop -t 1")
            same(states(), ["exited", "exited"])
            docker("compose start db")
            same(states(), ["exited", "running"])
            docker("compose exec -T web true", status=1)
            docker("compose kill absent", status=1)
            docker("compose restart db")
            same(docker("compose logs db"), "db-1  | ready\\ndb-1  | ready")
            docker("compose exec -T db sh -c ': >/tmp/old'")
            docker("compose down -t 0")
            same(states(), [])
            docker("compose up -d web")
            same(docker("compose exec -T db cat /data/starts /tmp/old", status=1).split(), 3 * ["x"])
            subprocess.check_call("docker-compose down -v; docker-compose up --wait db", shell=True)
            same(states(), ["running"])
            same(docker("compose exec -T db cat /data/starts"), "x")
        """
        self.project(script)
        self.passes()

    def test_no_deps_does_not_wait_for_a_dependency(self):
        script = """
            docker("compose stop -t 0")
            docker("compose up -d db")
            docker("compose kill db")
            docker("compose up -d --no-deps web", timeout=5)
            same(docker("ps --format {{.Names}}"), "shop-web-1")
            same(docker("compose exec -T web id -u"), "999")
        """
        self.project(script)
        self.edit("compose.json", '"interval": "1s"', '"interval": "5s"')
        self.passes()

    def test_the_file_of_another_project_is_refused(self):
        self.put("tls/docker-compose.yml", "services: {}")
        for start, status in [
            ("docker compose -f tls/docker-compose.yml", 2),
            ("cd tls; docker compose -f docker-compose.yml", 2),
            ("cd tls; docker compose", 2),
            ("cd tls; docker compose -f ../docker-compose.yml -f $OLDPWD/compose.json", 0),
        ]:
            self.project("")
            self.edit("system.toml", "python3 -S suite.py", f"{start} exec -T db id")
            self.assertEqual("not the project" in self.ovid("--seed", 1, status=status), status == 2)

    def test_any_user_inside_a_service_has_the_controls(self):
        self.project("")
        script = "docker compose kill db && ovid-control start --no-wait db && docker exec shop-db-1 true"
        self.edit("system.toml", "once = 'python3 -S suite.py'", f"service = 'web'\nonce = '{script}'")
        self.assertRegex(self.passes(), "actions of docker +1 kill")
