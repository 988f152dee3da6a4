"""`ovid test` says `valid` only of what it has tested: the first start, several starts, and the recovery."""

import tiers
from systems import InFolder

# Answers each connection with the result of REPLY. Only its first process has `is_new`.
SERVER = """import os, socket
is_new = not os.path.exists("started")
open("started", "w").close()
{start}
listener = socket.create_server(("0.0.0.0", 8000))
while True:
    with listener.accept()[0] as peer:
        try: peer.sendall({reply})
        except OSError: pass
"""
ASK = "#!/bin/bash\nread -r -t 1 reply </dev/tcp/n1/8000; echo $reply"
# Makes a property of its input.
REPORT = """#!/bin/sh
read group
fields='"assert_type": "always", "must_hit": true, "hit": true, "condition": true'
echo '{"antithesis_assert": {'$fields', "message": "the group is '$group'"}}' >$ANTITHESIS_SDK_LOCAL_OUTPUT
"""
STORE = """
def stored(sync):
    if not os.path.exists("accounts/a"):
        open("accounts/a", "wb", 0).write(os.urandom(8).hex().encode())
        sync()
    return open("accounts/a", "rb").read()
"""


class WithServer(InFolder):
    def write(self, faults, test, reply, start="", servers=""):
        self.put("server.py", SERVER.format(start=start, reply=reply))
        self.put("ask", ASK)
        top = f"faults = {faults}\ntime-limit = 2\nfault-interval = 0.3\nprogress-timeout = 3"
        self.put("system.toml", f"{top}\n[servers]\nrun = 'python3 -S server.py'\n{servers}\n[test]\n{test}")


class FirstStart(WithServer):
    def test_a_power_loss_takes_what_was_not_synced_before_the_load(self):
        test = "setup = './ask >first'\ncheck-once = './ask | cmp first'"
        for writer, start in [("the setup", STORE), ("the first start", STORE + "stored(os.getpid)")]:
            with self.subTest(writer):
                self.write(["power-loss"], test, "stored(os.getpid)", start, "setup = 'mkdir accounts'")
                self.assertRegex(self.ovid("--seed=1", status=1), "n1 lost .*/tmp/node/accounts/a")
        self.edit("server.py", "os.getpid", "os.sync")
        self.ovid("--seed=1", status=0)

    def test_the_installation_survives_a_power_loss(self):
        servers = "files.one = 'a'\nsetup = 'echo b >two'"
        reply = "(open('one').read() + open('two').read()).encode()"
        self.write(["power-loss"], "check-once = './ask | grep -x ab'", reply, servers=servers)
        self.assertIn("n1 lost", self.ovid("--seed=1", status=0) + self.log())

    def log(self):
        return (self.folder / "store/latest/log.txt").read_text()

    def test_seeds_try_several_starts_and_the_summary_counts_them(self):
        self.write([], "check-once = './ask | ./report'", "group", "group = os.urandom(8).hex().encode()")
        self.put("report", REPORT)
        said = self.ovid("--seeds", 4, status=0)
        self.assertRegex(said, r"starts of the cluster +3\n")
        self.assertEqual(said.count("the group is"), 3, said)
        for shard in (1, 2):
            self.ovid("--seeds", 4, "--shard", f"{shard}/2", "--json", f"store/{shard}.json", status=0)
        merged = self.report("--merge", "store/1.json", "store/2.json", status=0)
        self.assertEqual((merged["starts"], [it["start"] for it in merged["seeds"]]), (3, [1, 1, 3, 4]))
        self.assertEqual(self.report("--seed", 4, status=0)["seeds"][0]["hash"], merged["seeds"][3]["hash"])


@tiers.sampled
class Recovery(WithServer):
    def verdict(self, later, status, test="run = './ask'"):
        self.write(["kill"], test, f"b'ok 1' if is_new else {later!r}")
        return self.ovid("--seed=1", status=status)

    def test_a_server_that_no_longer_answers_fails_although_the_commands_pass(self):
        for more in tiers.size([""], ["", "unavailable = 75", "check = './ask'"]):
            said = self.verdict(b"", 1, f"run = './ask'\n{more}")
            self.assertIn("No progress after healing: no server answered `./ask`", said)

    def test_an_answer_that_only_the_faults_have_caused_gets_no_verdict(self):
        self.assertRegex(self.verdict(b"no 2", 2), 'the answer "no #".*`unavailable = 75`')
        self.verdict(b"no", 0, "run = './ask'\nunavailable = 75")

    def test_a_greeting_is_no_service(self):
        reply = "(peer.sendall(b'hello\\n'), b'done\\n' if is_new else b'')[1]"
        self.write(["kill"], "run = './ask'", reply)
        self.put("ask", "#!/bin/bash\ncat </dev/tcp/n1/8000; true")
        self.assertIn('the answer "hello"', self.ovid("--seed=1", status=2))

    def test_an_answer_that_also_comes_without_faults_passes(self):
        start = "import time\nif is_new: open('began', 'w').write(str(time.time()))"
        start += "\nbegan = float(open('began').read())"
        self.write(
            ["pause"], "run = './ask'", "b'ok' if time.time() < began + 2 else b'error: sold out'", start
        )
        self.ovid("--seed=1", status=0)

    def test_a_command_that_waits_for_a_reply_blames_no_server(self):
        self.write(["kill"], "run = './ask'", "b'ok 1' if is_new else peer.recv(1)")
        self.assertIn("waited in vain for a reply", self.ovid("--seed=1", status=2))

    def test_a_server_that_recovers_and_a_command_that_has_finished_pass(self):
        self.verdict(b"ok 2", 0)
        self.verdict(b"", 0, "run = '[ -e done ] || ./ask >done'")
