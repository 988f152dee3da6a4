"""Compose projects under `ovid test`, with small images."""

import os
import shutil
import subprocess

import restricted
from compose_support import WithProject, image
from images import Layer, save

WEB = "web: {image: app}\n"


class Keys(WithProject):
    def test_the_process_has_the_settings_of_its_image_and_its_service(self):
        layer = Layer().file("/start", '#!/bin/sh\necho "$@" >/tmp/words; exec agent serve')
        built = image(
            layer, name="shop-web", Entrypoint=["/start"], Cmd=["own"], Env=["A=1", "B=2", "UNSET=3"]
        )
        save(self.folder / "images.tar", built)
        self.put("web.env", "C=file")
        services = """
            web:
              build: .
              command: other words
              environment: [B=$$x, UNSET]
              env_file: web.env
              user: app
              working_dir: /made
              hostname: front
              post_start: [{command: "sh -c 'sleep 3; id -u >/hook'", user: root}]
            test: {image: shop-web, entrypoint: /start, init: true}
        """
        script = """
            same "$(agent web 'echo $A $B $C $UNSET $PWD $HOSTNAME $PPID; id -G')" '1 $x file /made front 1 999 50'
            same "$(agent web 'cat /tmp/words /hook')" "other words 0"
            same "$(agent test 'cat /tmp/words; echo $((PPID > 1))')" 1
        """
        self.project(services, script)
        self.passes()

    def test_names_addresses_and_ports_follow_the_networks(self):
        services = """
            web:
              image: app
              ports: ["8080:80"]
              networks: [default, back]
              container_name: door
              extra_hosts: ["old:10.7.0.2"]
            db: {image: app, hostname: d, networks: {back: {ipv4_address: 10.7.0.2, aliases: [store]}}}
            many: {image: app, deploy: {replicas: 2}, ports: ["8080-8082:80"]}
            extra: {image: app, profiles: [extra], hostname: e}
            debug: {image: absent, profiles: [debug]}
        """
        script = """
            from() { agent localhost "for it in $2; do agent \\$it 'cat /etc/hostname'; done" $1; }
            same "$(from 8080 'db store shop-db-1 old extra debug')" "d d d d e unknown"
            same "$(from 8081 db)" unknown
            same "$(agent many 'agent 10.7.0.2 id & sleep 4; echo silent; kill $!')" silent
            same "$(agent db 'agent door "echo a"; agent 10.7.0.3 "echo b"')" "a b"
            same $(from 8080 "$(yes many | head -30 | xargs)" | sort -u | wc -l) 2
            ovid-control kill many-1
            same "$(from 8080 'many many many many' | sort -u)" $(agent localhost 'cat /etc/hostname' 8082)
        """
        networks = "networks: {back: {ipam: {config: [{subnet: 10.7.0.0/24}]}}}"
        self.project(services, script, "profiles = ['extra']", rest=networks)
        self.passes()

    def mounting_project(self):
        self.put("site/page", "old\n")
        services = """
            web:
              image: app
              user: app
              volumes: ["data:/data", "./site:/site", "./site/page:/page:ro", "./absent:/absent"]
              tmpfs: /run/memory
              secrets: [key]
              configs: [{source: note, target: /etc/note}]
        """
        script = """
            same "$(agent web 'cat /page /run/secrets/key /etc/note; ls /absent')" "old old inline"
            agent web 'for it in /data /site /run/memory ""; do echo new >$it/page; done' | grep Read-only
            ovid-control kill web; ovid-control start web
            same "$(agent web 'cat /data/page /site/page; ls /run/memory')" "new new"
        """
        rest = "volumes: {data: }\nsecrets: {key: {file: site/page}}\nconfigs: {note: {content: inline}}"
        self.project(services, script, rest=rest)

    def save_config(self):
        command = ["docker-compose", "config", "--format", "json"]
        text = subprocess.check_output(command, cwd=self.folder, env=self.variables, text=True)
        self.put("compose.json", text)
        self.edit("system.toml", "compose.yaml", "compose.json")
        return text

    def test_mounts_survive_a_restart_and_never_change_the_users_files(self):
        self.mounting_project()
        self.assertIn("absent does not exist", self.passes())
        self.assertEqual((self.folder / "site/page").read_text(), "old\n")
        self.assertFalse((self.folder / "absent").exists())
        self.assertEqual((self.folder / "store/latest/nodes/web/data/page").read_text(), "new\n")

    def test_saved_json_uses_the_files_of_its_new_folder(self):
        self.mounting_project()
        (self.folder / "compose.json").write_text(self.save_config(), encoding="utf-16")
        self.put(self.outside / "bin/docker-compose", "#!/bin/sh\nexit 1\n")
        copy = shutil.copytree(self.folder, self.outside / "elsewhere")
        self.put("site/page", "stale\n")
        self.assertIn("was saved in", self.ovid(copy / "system.toml", "--seed", 1, status=0))

    def test_an_ordinary_user_and_a_default_container_need_no_more(self):
        self.mounting_project()
        self.save_config()
        self.program = shutil.copy(self.program, self.outside)
        for way in ["user", "docker"] if os.geteuid() == 0 else ["docker"]:
            for folder in self.folder, self.outside:
                folder.chmod(0o777)
            options = {"prefix": restricted.command(way), "XDG_CACHE_HOME": f"{self.outside}/{way}"}
            self.ovid("--seeds", 2, "--store", f"{self.outside}/store-{way}", status=0, **options)

    def test_a_server_folder_confines_the_binds(self):
        self.put(self.outside / "upload/own", "upload")
        (self.outside / "upload/link").symlink_to(self.folder)
        for source, status in [("./own", 0), ("./link/test.sh", 2), (f"{self.outside}/bin", 2)]:
            self.project(
                f"web: {{image: app, volumes: ['{source}:/a']}}", "same $(agent web 'cat /a') upload"
            )
            text = self.ovid("--seed", 1, "--server-folder", self.outside / "upload", status=status)
            self.assertEqual("outside the --server-folder" in text, status == 2)

    def test_other_keys_are_refused_or_noted(self):
        keys = "privileged: true, cpus: 1, labels: [a=b], network_mode: host, volumes: ['./engine.sock:/a']"
        self.project(f"web: {{image: app, {keys}}}\nextra: {{image: absent}}", top="omit = ['extra']")
        advice = 'ignore = ["network_mode", "privileged", "volumes.source"]'
        self.refuses("web: ovid does not support `network_mode` (host)", advice)
        self.edit("system.toml", "[test]", f"{advice}\n[test]")
        self.assertIn("no effect: `cpus` of web.", self.passes())
        self.save_config()
        self.edit("compose.json", '"cpus"', '"novelty"')
        self.refuses("web: ovid does not support `novelty`")

    def test_mistakes_are_explained(self):
        for services, message in [
            ("web: {image: app, scale: 2, ports: ['80:80']}", "port 80, which is in use"),
            ("web: {build: .}", "docker compose build"),
            ("web: {image: app, command: absent}", "cannot start web"),
            ("web: {imag: app}", "'imag'"),
            (WEB + "b: {image: app, depends_on: {web: {condition: service_healthy}}}", "has no health check"),
        ]:
            self.project(services, rest="volumes: {data: }")
            self.refuses(message)


class Supervision(WithProject):
    ORDERED = """
        db:
          image: app
          command: sh -c "sleep 9; exec agent serve"
          healthcheck: {test: agent localhost id, interval: 2s, retries: 2, start_period: 20s}
        job:
          image: app
          command: agent db "sleep 2; echo done >>/data/job; id"
          depends_on: {db: {condition: service_healthy}}
        web:
          image: app
          command: sh -c "agent db 'cat /data/job' >>/seen; exec agent serve"
          depends_on: {job: {condition: service_completed_successfully}}
    """

    def test_services_wait_for_health_and_completion_and_a_job_runs_once(self):
        test = """[test]\nsetup = './test.sh'\ncheck = 'same "$(agent db "cat /data/job")" done'"""
        self.project(self.ORDERED, "same $(agent web 'cat /seen') done", "faults = ['kill']", test)
        self.assertNotIn("cannot be saved", self.ovid("--seeds", 2, status=0))

    def test_an_unhealthy_service_or_a_failed_job_ends_the_start(self):
        self.project(self.ORDERED.replace(", start_period: 20s", ""))
        self.refuses(
            "job cannot start: it depends on db, and the health check gave exit status 9", "| unreachable"
        )
        self.project(self.ORDERED.replace('agent db "', 'agent absent "'))
        self.refuses("Service job exited", "| unknown")

    def test_a_crash_fails_the_run_or_is_reported_with_its_restart(self):
        script = "for it in 1 2; do agent web 'id; exit 70'; sleep 0.5; done; agent web id"
        for policy, status, message in [
            ("no", 1, "Service web exited"),
            ("on-failure:1", 1, "Service web exited"),
            ("unless-stopped", 0, "web crashed 2 times in 1 seed"),
        ]:
            self.project(f"web: {{image: app, restart: '{policy}'}}", script)
            self.assertRegex(self.ovid("--seed", 1, status=status), f"{message}.*status 70\n.*told to crash")

    def test_a_loop_of_crashes_or_a_lost_port_is_no_recovery(self):
        for afterwards, message in [("sleep 3; exit 1", "exit status 1"), ("sleep 999", "its port again")]:
            command = f"sh -c 'if [ -e /ran ]; then {afterwards}; fi; >/ran; exec agent serve'"
            self.project(
                f'web: {{image: app, restart: always, command: "{command}"}}',
                "agent web 'id; exit 70'; sleep 1",
            )
            self.assertRegex(self.ovid("--seed", 1, status=1), f"No progress after healing.*{message}")

    def test_health_from_before_the_faults_is_no_recovery(self):
        self.project(
            "web: {image: app, healthcheck: {test: '[ ! -e /wedged ]', interval: 5s, retries: 99}}",
            "agent web ': >/wedged; id'",
            "progress-timeout = 8",
        )
        self.assertRegex(self.ovid("--seed", 1, status=1), "No progress after healing.*health check gave")

    def test_a_server_that_exits_with_0_after_a_kill_has_not_recovered(self):
        command = "sh -c '[ -e /pid ] && exit; >/pid; exec agent serve'"
        top = "faults = ['kill']\ntime-limit = 5\nfault-interval = 1\nprogress-timeout = 5"
        for policy in ["always", "no"]:
            with self.subTest(policy):
                self.project(
                    f'web: {{image: app, restart: "{policy}", command: "{command}"}}',
                    top=top,
                    test="[test]\nrun = 'agent web id; true'",
                )
                text = self.ovid("--seeds", 3, "--crash-points", 0, "--shrink-limit", 0, status=1)
                self.assertRegex(text, "web (is not ready|exited).*exit status 0")

    def test_a_stop_has_its_hook_its_signal_and_its_grace_period(self):
        services = """
            web:
              image: app
              command: sh -c "trap 'echo signal >>/log; exit' USR1; agent serve & wait"
              stop_signal: SIGUSR1
              pre_stop: [{command: "sh -c 'echo hook >>/log'"}]
            deaf: {image: app, stop_grace_period: 1m3s}
        """
        script = "ovid-control stop web deaf; ovid-control start web; same \"$(agent web 'cat /log')\" 'hook signal'"
        self.project(services, script)
        self.assertIn("deaf is killed, because it still runs after 63 s", self.passes())

    def test_a_service_that_a_fault_restarts_too_early_is_not_blamed(self):
        services = """
            db: {image: app, command: 'sh -c "sleep 1; exec agent serve"', healthcheck: {test: agent localhost id}}
            web:
              image: app
              command: sh -c "agent db id && exec agent serve"
              depends_on: {db: {condition: service_healthy}}
        """
        self.project(services, top="faults = ['kill']", test="[test]\ncheck = './test.sh'")
        self.assertIn("web crashed", self.ovid("--seeds", 8, "--crash-points", 0, status=0))

    def test_a_power_loss_shows_a_missing_sync_in_a_volume(self):
        check = 'agent web "ls /data; id" >kept && ! grep -vxFf kept sent'
        test = f"[test]\nrun = './test.sh'\nunavailable = 9\ncheck-once = '{check}'"
        script = 'agent web ": >/data/$OVID_REQUEST; sync; echo ok"; echo $OVID_REQUEST >>sent'
        top = "faults = ['power-loss']\ntime-limit = 6"
        self.project("web: {image: app, volumes: ['data:/data']}", script, top, test, "volumes: {data: }")
        self.assertNotIn("cannot be saved", self.ovid("--seeds", 4, "--crash-points", 2, status=0))
        self.edit("test.sh", "sync;", "")
        shown = self.report("--seeds", 40, "--shrink-limit", 2, status=1)["shown"]
        self.assertRegex(shown["text"], r"(?s)power-loss web.*web lost .*data/")
        self.check_replay(shown)


class Inside(WithProject):
    def test_a_command_shares_the_files_and_the_loopback_of_its_service(self):
        services = "db: {image: app}\nweb: {image: app, user: app, environment: [A=b], volumes: ['.:/src']}"
        script = """
            agent localhost 'echo $A >/tmp/a; id'
            same "$(cat /tmp/a; echo $A; id -u; agent db 'id -u')" "b b 999 0"
        """
        self.project(services, script, test="[test]\nservice = 'web'\nonce = '/src/test.sh'")
        self.passes()
        self.edit("test.sh", "999", "1")
        self.assertIn("expected <b b 1 0>", self.ovid("--seed", 1, status=1))

    def test_a_test_inside_a_service_must_use_a_server(self):
        self.project(WEB, test="[test]\nservice = 'web'\nonce = 'id'")
        self.refuses("a command gets data from a server")
        self.edit("system.toml", "'id'", "'agent localhost id'")
        self.passes()

    def test_a_once_command_fails_if_its_service_crashes_by_itself(self):
        test = """[test]\nservice = 'web'\nonce = 'agent localhost "exit 70"; sleep 5'"""
        self.project("web: {image: app, restart: always}", test=test)
        self.assertIn("its service ended (exit status 70)", self.ovid("--seed", 1, status=1))

    def test_the_command_of_a_service_can_be_the_test(self):
        for name, status in [("web", 0), ("absent", 1)]:
            tests = f"tests: {{image: app, command: agent {name} id, depends_on: [web]}}"
            self.project(WEB + tests, test="[test]\nservice = 'tests'")
            self.assertIn(f"agent {name} id", self.ovid("--seed", 1, status=status))

    def test_a_suite_reports_each_test_from_a_read_only_service(self):
        python = Layer().python(
            "unittest", "json", "locale", "shutil", "__future__", "importlib.machinery", "importlib.util"
        )
        save(self.folder / "images.tar", image(python))
        self.put(
            "test_a.py",
            "import unittest\nclass T(unittest.TestCase):\n  def test_a(self): pass\nunittest.main()",
        )
        keys = "image: app, user: app, read_only: true, volumes: ['.:/src'], working_dir: /src"
        test = "[test]\nservice = 'web'\nsuite = 'python3 test_a.py && agent db id'\nphases = ['before', 'after']"
        for more, top in [("", ""), (", tmpfs: /tmp", "services.web.start = false")]:
            self.project(f"db: {{image: app}}\nweb: {{{keys}{more}}}", top=top, test=test)
            tests = self.report("--seed", 1, status=0)["tests"]
            self.assertEqual([(it["name"], it["verdict"]) for it in tests], [("test_a.T.test_a", "passed")])

    def test_faults_that_would_hit_only_the_test_are_refused(self):
        self.project(WEB, top="faults = ['kill']", test="[test]\nservice = 'web'\nonce = 'true'")
        self.refuses("kill would hit no service")

    def test_antithesis_commands_are_found_in_images_and_may_die_with_them(self):
        folder = "/opt/antithesis/test/v1/bank"
        layer = Layer().file(f"{folder}/first_open", "#!/bin/sh\ncat /prepared >/opened")
        layer.file(f"{folder}/parallel_driver_pay", "#!/bin/sh\nsleep 1; agent web id; cat /opened")
        done = """echo '{"antithesis_setup": {"status": "complete"}}' >>$ANTITHESIS_OUTPUT_DIR/sdk.jsonl"""
        client = image(layer, name="client", Cmd=["sh", "-c", f"sleep 15; : >/prepared; {done}; sleep 9999"])
        save(self.folder / "images.tar", image(), client)
        services = (
            f"client: {{image: client}}\nweb: {{image: app, volumes: ['./test.sh:{folder}/finally_audit']}}"
        )
        self.project(services, "agent localhost id", "faults = ['kill']\ntime-limit = 8", test="")
        text = self.ovid("--seeds", 4, "--crash-points", 0, status=0)
        for name in ["first_open", "parallel_driver_pay", "finally_audit"]:
            self.assertIn(name, text)
        self.edit("test.sh", "localhost", "absent")
        self.assertIn("finally_audit` (line 1) gave exit status 9", self.failure())
