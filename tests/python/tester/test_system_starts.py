"""A Compose project starts at any pace, and is tested without a test of its own."""

from xml.etree import ElementTree

from compose_support import WithProject, sharer
from images import save

DB = "db: {image: app}\n"
# It fails unless `db` accepts its first connection.
EAGER = "web: {image: app, command: \"sh -c 'agent db id && exec agent serve'\", depends_on: [db]}\n"
CHECKED = "depends_on: {db: {condition: service_healthy}}"
# Its answer to any request has the status that /status has.
WEB = 'web: {image: sharer, ports: ["8080:80"], command: "sh -c \'%s; exec near web\'"}\n'
# It looks up the address of `app` only once.
PROXY = """
until hosts=$(agent app 'cat /etc/hosts'); do sleep 1; done
set -- $hosts; shift $(($# - 2)); echo 200 >/status
while sleep 1; do agent $1 id >/dev/null && echo 200 >/new || echo 502 >/new; mv /new /status; done &
"""


class Starts(WithProject):
    def search(self, status):
        return self.ovid("--seeds", 8, "--shrink-limit", 0, status=status)

    def test_a_missing_health_check_shows_in_a_slow_start(self):
        self.project(DB + EAGER.replace("agent db", "sleep 0.5; agent db"))
        self.passes()
        text = self.search(status=1)
        self.assertRegex(text, r"(?s)web depends on the order.*db refused the connection from web to port 80")
        self.edit("system.toml", "[test]", "longest-start = 0\n[test]")
        self.search(status=0)

    def test_a_service_that_waits_or_retries_is_not_blamed(self):
        strict = "db: {image: app, healthcheck: {test: agent localhost id, interval: 1s, retries: 1}}\n"
        for services in [
            strict + EAGER.replace("depends_on: [db]", CHECKED),
            DB + EAGER.replace("agent db id &&", "until agent db id; do sleep 1; done;"),
            DB + EAGER.replace("depends_on", "restart: on-failure, depends_on"),
        ]:
            with self.subTest(services):
                self.project(services, top="progress-timeout = 25")
                self.search(status=0)

    def test_a_check_that_passes_for_a_temporary_server_is_named(self):
        save(self.folder / "images.tar", sharer("app"))
        start = "near serve /tmp/socket & sleep 0.1; id; exec agent serve"
        check = "{test: near dial /tmp/socket, interval: 5s}"
        db = f"db: {{image: app, command: \"sh -c '{start}'\", healthcheck: {check}}}\n"
        self.project(db + EAGER.replace("depends_on: [db]", CHECKED))
        self.passes()
        self.assertIn("The health check of db passes too early", self.search(status=1))

    def test_a_dependency_that_is_always_late_is_the_fault_of_the_system(self):
        late = "db: {image: app, command: \"sh -c 'sleep 20; exec agent serve'\"}\n"
        check = "healthcheck: {test: agent localhost id, interval: 20s}, depends_on"
        stuck = EAGER.replace("&& exec", "|| sleep 999; exec").replace("depends_on", check)
        for services in [late + EAGER, late + stuck]:
            self.project(services)
            self.assertIn("It stayed up when it was started again later", self.ovid("--seed", 1, status=1))

    def test_a_service_that_fails_in_any_order_gets_no_verdict(self):
        self.project(DB + EAGER.replace("agent db id", "agent db id 81"))
        text = self.refuses("Service web exited", "db refused the connection from web to port 81")
        self.assertNotIn("depends on the order", text)

    def test_a_service_that_always_fails_after_it_has_opened_its_port_is_not_said_to_work(self):
        late = "db: {image: app, command: \"sh -c 'sleep 8; exec agent serve'\", ports: ['81:80']}\n"
        self.project(late + "web: {image: app, command: \"sh -c 'agent serve & sleep 4; exit 3'\"}")
        self.assertNotIn("depends on the order", self.refuses("Service web exited"))

    def test_a_kill_can_exchange_addresses_but_not_for_the_test(self):
        services = (
            "a: {image: app, hostname: a}\nb: {image: app, hostname: b, ports: ['8080:80']}\nc: {image: app}"
        )
        script = """
            ovid-control kill a b; ovid-control start b; ovid-control start a
            same "$(for it in a b; do agent $it 'cat /etc/hostname'; done)" "a b"
            same "$(agent localhost 'cat /etc/hostname' 8080)" b
            same "$(agent c 'agent a "cat /etc/hostname"')" a
            same "$(agent c 'agent 172.18.0.2 "cat /etc/hostname"')" a
        """
        self.project(services, script)
        self.assertRegex(
            self.ovid("--seed", 1, status=1), r"(?s)expected <a>, got <b>.*b gets the address 172.18.0.2"
        )
        self.edit("system.toml", "[test]", "keep-addresses = true\n[test]")
        self.passes()

    def test_a_project_can_have_forty_containers(self):
        self.project("web: {image: app, scale: 40}", "agent web-40 id")
        self.passes()
        self.project("web: {image: app, scale: 100}")
        self.refuses("at most 99 containers")


class WithoutTest(WithProject):
    def project(self, services):
        super().project(services)
        (self.folder / "system.toml").unlink()
        save(self.folder / "images.tar", sharer(), sharer("app"))

    def test_a_healthy_project_is_valid_and_says_what_was_checked(self):
        self.project(DB + WEB % "echo 200 >/status")
        text = self.ovid("--seeds", 4, status=0)
        self.assertIn("web runs, answers `GET /` on port 8080 with 2xx again", text)
        self.assertNotIn(" 0 requests", text)

    def test_a_proxy_that_keeps_an_address_is_found_and_named(self):
        store = "store: {image: app, command: sleep 9999}\napp: {image: app, depends_on: [store]}\n"
        self.project(
            store + (WEB % ". /proxy").replace("ports", "volumes: [./proxy:/proxy], depends_on: [app], ports")
        )
        self.put("proxy", PROXY)
        text = self.ovid("--seeds", 40, "--shrink-limit", 0, status=1)
        self.assertIn("web connects to port 80 of store, which refuses. app has that port", text)

    def test_a_service_must_open_one_of_its_published_ports(self):
        self.project("web: {image: app, ports: ['8080:81']}")
        self.refuses("web runs, but has not opened a port that it publishes (81)")
        self.project(DB + "web: {image: app, ports: ['8080:81', '7000:80']}")
        self.assertIn(
            "web has not opened its port 81, so that is not checked", self.ovid("--seeds", 3, status=0)
        )

    def test_a_secret_can_come_from_the_env_file(self):
        script = "read a b </run/secrets/key; echo $$b; cat /run/secrets/key; exit 1"
        self.project(f"web: {{image: app, secrets: [key], command: \"sh -c '{script}'\"}}")
        with (self.folder / "compose.yaml").open("a") as file:
            file.write("\nsecrets: {key: {environment: A_KEY}}\n")
        self.assertNotIn("--omit", self.refuses("needs the variable A_KEY"))
        self.put(".env", "A_KEY='one $$\ntwo'\n")
        self.refuses("| $$\n", "| (hidden)\n", "| two")

    def test_a_service_must_return_and_answer_as_before(self):
        for start, message in [
            ("[ -e /status ] && exit 1; echo 200 >/status", "web exited"),
            ("[ -e /status ] && it=502; echo $${it:-200} >/status", "gives the status 502, and gave 200"),
        ]:
            self.project(WEB % start)
            shown = self.report("--seeds", 40, "--shrink-limit", 0, status=1)["shown"]
            self.assertIn(message, shown["text"])
            self.check_replay(shown)

    def test_the_services_that_cannot_run_are_named_together_and_can_be_left_out(self):
        tools = "proxy: {image: app, volumes: ['/var/run/docker.sock:/a']}\nadmin: {image: absent}\n"
        self.project(DB + tools)
        self.refuses("proxy: ovid does not support a bind", "admin: the image", "--omit admin,proxy")
        self.assertIn("did you mean `db`", self.ovid("--omit", "admin,proxy,dbb", status=2))
        report = self.report("--seed", 1, "--only-faults", "none", "--omit", "admin,proxy", status=0)
        self.assertIn("--omit 'admin,proxy'", report["shown"]["replay"])

    def test_init_adds_a_suite_only_if_there_is_one(self):
        self.project(DB)
        self.put("compose.override.yaml", "services: {web: {image: app}}")
        self.put("tests/test_unit.py", "")
        self.assertNotIn("suite", self.ovid("--init", status=0))
        self.assertIn("web runs again", self.ovid("--seeds", 3, status=0))
        self.assertIn("exists", self.ovid("--init", status=2))
        (self.folder / "system.toml").unlink()
        self.put(
            "tests/e2e/test_web.py", "import socket\ndef test_web(): socket.create_connection(('web', 80))"
        )
        self.assertIn("pytest tests/e2e", self.ovid("--init", status=0))
        self.edit("system.toml", "python3", "/usr/bin/python3")
        self.edit("tests/e2e/test_web.py", "80))", "80)).close(); assert False")
        self.assertIn("test_web", self.ovid("--seed", 1, status=1))

    def test_an_error_before_the_first_seed_is_in_the_junit_report(self):
        self.put("system.toml", "images = ['none.tar']\n[servers]\nimage = 'a'\n[test]\nonce = 'true'")
        self.ovid("--junit", "report.xml", status=2)
        (error,) = ElementTree.parse(self.folder / "report.xml").iter("error")
        self.assertIn("none.tar", error.get("message"))
