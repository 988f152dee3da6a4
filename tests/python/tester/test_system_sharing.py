"""The containers of a Compose project share their volumes and binds."""

import shutil

from compose_support import SHARING, WithProject, sharer
from images import save

BOTH = """
    a: {image: app, volumes: ['data:/data']}
    b: {image: app, volumes: ['data:/mnt']}
"""


class Sharing(WithProject):
    def test_files_addresses_and_verbs_are_those_of_docker(self):
        shutil.copytree(SHARING, self.folder, dirs_exist_ok=True)
        save(self.folder / "images.tar", sharer())
        top = "compose = 'compose.yaml'\nimages = ['images.tar']\n[containers]\ncount = 1"
        self.put("system.toml", f"{top}\n[test]\nonce = './session.sh'\n")
        self.passes()
        self.assertEqual((self.folder / "site/page").read_text(), "old\n")

    def test_a_snapshot_keeps_a_lock_and_a_socket_between_two_containers(self):
        save(self.folder / "images.tar", sharer())
        services = """
            a: {image: sharer, volumes: ['data:/data'], command: "flock /data/lock near serve /data/socket"}
            b: {image: sharer, volumes: ['data:/mnt']}
        """
        script = (
            "flock -n /mnt/lock id || echo locked; near dial /mnt/socket; ls /mnt/seen 2>&-; : >/mnt/seen"
        )
        self.project(services, f"same \"$(agent b '{script}')\" 'locked pong'", rest="volumes: {data: }")
        self.assertNotIn("cannot be saved", self.ovid("--seeds", 4, status=0))

    def test_a_power_loss_takes_shared_writes_only_if_no_container_that_has_them_runs(self):
        script = """
            for it in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20; do
                agent a "echo $it >/data/file; id"
                ovid-control power-loss a; $STOP; ovid-control start a b
                same "$(agent b 'cat /mnt/file; sync')" $it
            done
        """
        for stop, status in [("true", 0), ("ovid-control power-loss b", 1)]:
            self.project(BOTH, script.replace("$STOP", stop), "# uses ovid-control", rest="volumes: {data: }")
            self.assertEqual("b lost" in self.ovid("--seed", 1, status=status), status == 1)

    def test_a_planned_power_loss_hits_a_sidecar_too_or_is_no_hit(self):
        top = "faults = ['power-loss']\ntime-limit = 2\nfault-interval = 0.3"
        test = "[test]\nrun = './test.sh'\nunavailable = 9"
        self.project(BOTH, "agent a 'echo new >>/data/file; id'", top, test, "volumes: {data: }")
        self.passes()
        self.assertIn("because of shared files", (self.folder / "store/latest/log.txt").read_text())
        self.edit("system.toml", "[test]", "services.b.faults = []\n[test]")
        self.refuses("No fault hit", "shares with b")

    def test_volumes_can_be_borrowed_for_reading(self):
        services = "a: {image: app, volumes: ['data:/data']}\nb: {image: app, volumes_from: ['a:ro']}"
        script = "agent a 'echo a >/data/file; id'\n"
        script += "same \"$(agent b 'exec 2>&-; echo b >/data/file; cat /data/file')\" a"
        self.project(services, script, rest="volumes: {data: }")
        self.passes()

    def test_a_wipe_leaves_the_volumes_of_other_containers(self):
        services = BOTH.replace("'data:/data'", "'data:/data', 'own:/own'")
        script = """
            agent a 'for it in /data /own /tmp; do echo $it >$it/file; done; id'
            ovid-control kill a; ovid-control start --fresh a
            same "$(agent a 'cat /data/file /own/file /tmp/file 2>&-')" /data
        """
        self.project(services, script, rest="volumes: {data: , own: }")
        self.passes()

    def test_each_container_can_have_its_own_copy_instead(self):
        script = "agent a ': >/data/file; id'; same \"$(agent b 'ls /mnt; echo end')\" end"
        self.project(BOTH, script, "ignore = ['shared-volumes']", rest="volumes: {data: }")
        self.passes()

    def test_a_folder_inside_a_shared_bind_belongs_to_its_own_service(self):
        self.put("mine/file", "")
        services = """
            a: {image: app, user: '5', volumes: ['.:/src']}
            b: {image: app, user: '6', volumes: ['./mine:/mine', 'folder:/folder']}
        """
        script = """
            agent b 'echo b >/mine/file; echo b >/mine/new; id'
            same "$(agent a 'cat /src/mine/*; stat -c %u /src/test.sh /src/mine/file')" "b b 5 6"
            same "$(agent b 'cat /folder/new')" b
        """
        options = f"{{type: none, o: bind, device: '{self.folder}/mine'}}"
        self.project(services, script, rest=f"volumes: {{folder: {{driver_opts: {options}}}}}")
        self.passes()
