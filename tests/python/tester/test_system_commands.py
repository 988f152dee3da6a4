"""`ovid test` with the user's own commands and assertions."""

import json
import os
import xml.etree.ElementTree as ET

import tiers
from systems import CHECKOUT, InFolder

# Two accounts. Without --atomic, a transfer is two writes.
BANK = """#!/usr/bin/python3 -S
import os, socket, sys
file = os.open("accounts", os.O_RDWR | os.O_CREAT)
if not os.pread(file, 2, 0): os.pwrite(file, bytes([100, 100]), 0)
listener = socket.create_server(("0.0.0.0", 8000))
while True:
    with listener.accept()[0] as connection:
        a, b = os.pread(file, 2, 0)
        step = 1 if a > 99 else -1
        if "--atomic" not in sys.argv: os.pwrite(file, bytes([a - step]), 0)
        os.pwrite(file, bytes([a - step, b + step]), 0)
        try: connection.sendall(b"%d\\n" % (a + b))
        except OSError: pass
"""
# Ignores errors, unless it is given an argument.
AUDIT = """#!/bin/bash
for _ in 1 2 3 4 5; do
    read -r -t 1 total </dev/tcp/n1/8000 || { [ -z "$1" ] && continue || exit 2; }
    [ "$total" = 200 ] || { echo "the total is $total" >&2; exit 1; }
done
"""
# state TYPE MUST_HIT HIT CONDITION NAME writes a record, after truncating the file as most SDKs do.
STATE = """#!/bin/sh
printf '{"antithesis_assert": {"assert_type": "%s", "must_hit": %s, "hit": %s, ' $1 $2 $3 >$ANTITHESIS_SDK_LOCAL_OUTPUT
printf '"condition": %s, "message": "%s", "details": {"n": 7}}}' $4 "$5" >$ANTITHESIS_OUTPUT_DIR/sdk.jsonl
"""
# Only a pause that begins within 20 µs of a renewal breaks the lease.
LEASER = """#!/usr/bin/python3 -S
import os, time
def state(kind, holds, name):
    fields = f'"assert_type": "{kind}", "must_hit": true, "hit": true, "condition": {str(holds).lower()}'
    os.write(records, f'{{"antithesis_assert": {{{fields}, "message": "{name}"}}}}'.encode())
records = os.open(os.environ["ANTITHESIS_SDK_LOCAL_OUTPUT"], os.O_WRONLY | os.O_CREAT)
for tick in range(1, 10**6):
    state("sometimes", True, "the clock ticks")
    time.sleep(0.01)
    if tick % 100 == 0:
        began = time.monotonic()
        state("sometimes", True, "the lease is renewed")
        time.sleep(0.00002)
        state("always", time.monotonic() - began < 0.02, "the lease holds")
"""


class Bank(InFolder):
    def write(self, test, faults='["kill"]', server="./bank --atomic", top="time-limit = 6"):
        for name, text in (("bank", BANK), ("audit", AUDIT), ("state", STATE)):
            self.put(name, text)
        head = f"faults = {faults}\nfault-interval = 0.4\nprogress-timeout = 5\n{top}"
        self.put("system.toml", f'{head}\n[servers]\nrun = "{server}"\n[test]\n{test}\n')


class Commands(Bank):
    def test_lost_money_is_found_shrunk_and_replayed(self):
        self.write('run = ["./audit", "./audit"]\ncheck = "./audit strictly"')
        text = self.ovid("--seeds", 2, status=0)
        self.assertRegex(text, r"(?s)[1-9]\d* kill.*held in 2 of 2 +check +./audit strictly")
        self.edit("system.toml", " --atomic", "")
        report = self.report("--seeds", 40, "--shrink-limit", 600, status=1)
        shown = report["shown"]
        self.assertRegex(
            shown["text"], r"`./audit[^`]*` \(line \d\) gave exit status 1.*\s+\| the total is \d+"
        )
        self.assertRegex(shown["replay"], "--only-faults|--only-requests|--time-limit")
        self.check_replay(shown)

    def test_shrinking_keeps_the_reason_of_a_failure(self):
        check = "[ -e ran ] && echo broken >&2 || echo nothing ran >&2; exit 1"
        self.write(f'run = "./audit; touch ran"\ncheck = "{check}"', "[]")
        shown = self.report("--seed", 1, "--shrink-limit", 600, status=1)["shown"]
        self.assertRegex(shown["text"], r"(?s)\| broken.*to 1 request in ")

    def test_the_seed_waits_for_a_suite(self):
        self.write('once = "./audit; sleep 50; echo 1 failed; exit 1"')
        self.assertRegex(self.ovid("--seed", 1, status=1), r"gave exit status 1 in request 1\s+\| 1 failed")
        self.edit("system.toml", "[test]", "[test]\ntimeout = 10")
        self.assertIn("no end within 10 s after the faults", self.ovid("--seed", 1, status=1))

    def test_faults_hit_a_suite_that_takes_only_milliseconds(self):
        self.write('once = "for i in $(seq 10); do ./audit || exit; done"', server="./bank", top="")
        self.edit("system.toml", "fault-interval = 0.4", "")
        self.edit("audit", "continue", "sleep 1 && continue")
        self.assertIn(
            "the total is", self.report("--seeds", 200, "--shrink-limit", 0, status=1)["shown"]["text"]
        )

    def test_a_fault_after_the_end_of_a_suite_is_no_evidence(self):
        self.write('once = "read -r total </dev/null; curl -s telnet://n1:8000"', top="")
        self.edit("system.toml", "fault-interval = 0.4", "fault-interval = 5")
        self.assertIn("No fault hit", self.ovid("--seeds", 2, status=2))
        self.write('once = "true"\nrun = "./audit"')
        self.assertIn('"a fault hits during `true`" held in no seed', self.ovid("--seeds", 2, status=2))

    def test_a_budget_ends_the_search_with_a_verdict(self):
        self.write('run = "./audit"')
        self.assertIn("valid: 1 seed of", self.ovid("--seeds", 9999, "--jobs", 1, "--budget", 0, status=0))

    def test_a_check_repeats_until_it_passes_and_shares_the_folder(self):
        test = 'setup = "echo 3 >n"\nrun = "./audit"\ncheck = "read n <n; echo $((n - 1)) >n; [ $n = 0 ]"'
        self.write(test)
        self.assertIn(
            "failed and then passed, but did not pass when it waited", self.ovid("--seed", 1, status=2)
        )
        self.edit("system.toml", "echo 3", "echo 99")
        self.assertIn("did not pass in 5 s", self.ovid("--seed", 1, status=1))

    def test_commands_that_reach_no_server_prove_nothing(self):
        for test in ('run = "true"\ncheck = "./audit"', 'check = "true"'):
            self.write(test)
            self.assertRegex(self.ovid("--seeds", 2, status=2), "gets data from a server.* held in no seed")

    def test_a_command_that_a_fault_kills_has_not_failed(self):
        self.write('run = "echo $OVID_REQUEST; ./audit; sleep 0.3"', '["client-kill"]')
        self.ovid("--seed", 1, status=0)
        lines = (self.folder / "store/latest/commands.jsonl").read_text().splitlines()
        requests = list(map(json.loads, lines))
        self.assertEqual({each["status"] for each in requests}, {0, None})
        self.assertTrue(all(each["output"] == f"{each['request']}\n" for each in requests))

    def test_a_script_as_a_client_is_pointed_to_the_test_table(self):
        self.write("", top='workload = "echo"\nclient = "./audit"')
        self.edit("system.toml", "[test]", "")
        self.assertIn("name it under [test]", self.ovid("--seed", 1, status=2))

    def test_an_embedded_store_needs_no_servers(self):
        update = "[ -s a -o ! -e a ] && for i in 1 2 3; do echo $i >b; mv b a; done"
        self.put("system.toml", f'faults = ["client-kill"]\ntime-limit = 9\n[test]\nrun = "{update}"\n')
        self.ovid("--seeds", 2, status=0)
        self.edit("system.toml", ">b; mv b a", ">a")
        self.assertIn("client-kill test-1", self.failure())
        self.edit("system.toml", "client-kill", "kill")
        self.assertIn("`servers` is missing", self.ovid(status=2))

    def test_a_checker_reads_the_history_beside_a_workload(self):
        self.ovid("--init", status=0)
        self.edit(
            "system.toml", "\nfaults", "\ntime-limit = 4\nfault-interval = 1\nprogress-timeout = 5\nfaults"
        )
        check = "grep -q :cas $OVID_HISTORY/history.edn && grep -q request $OVID_HISTORY/commands.jsonl"
        run = "echo '{\\\"key\\\": -1}' | curl -s -m 0.2 telnet://n1:8000; true"
        with open(self.folder / "system.toml", "a") as file:
            file.write(f'[test]\nrun = "{run}"\ncheck = "{check}"\n')
        self.assertRegex(self.ovid("--seed", 1, status=0), r"requests succeeded and \d+ commands ran")
        self.edit("system.toml", ":cas", ":absent")
        self.assertIn("did not pass", self.ovid("--seed", 1, status=1))


class Properties(Bank):
    def test_a_false_assertion_fails_the_seed_at_once(self):
        for record, text in (
            ("always true true false", "is false"),
            ("reachability false true false", "should be"),
        ):
            self.write(
                'run = "./audit"', server=f"./state {record} money; ./state always true true true x; ./bank"
            )
            found = self.ovid("--seed", 1, status=1)
            self.assertRegex(found, f'(?s)The assertion "money" {text}.* on n1.*"n":7.* 0.0 virtual seconds')

    @tiers.sampled
    def test_faults_are_aimed_at_a_rare_assertion(self):
        self.write('run = "./audit"', '["pause"]', "./bank & ./leaser")
        self.put("leaser", LEASER)
        self.assertIn('"the lease holds" is false', self.ovid("--seeds", 12, "--shrink-limit", 0, status=1))
        self.edit("leaser", 'state("sometimes", True, "the lease is renewed")', "pass")
        self.ovid("--seeds", tiers.size(2, 12), status=0)

    def test_a_record_is_read_even_if_the_file_is_replaced_or_malformed(self):
        replace = (
            "(ANTITHESIS_SDK_LOCAL_OUTPUT=a ANTITHESIS_OUTPUT_DIR=. ./state always true true false money)"
        )
        self.write(f'run = "./audit; {replace}; cat a sdk.jsonl >b; mv b $ANTITHESIS_SDK_LOCAL_OUTPUT"')
        self.assertIn('"money" is false on test-1', self.ovid("--seed", 1, status=1))
        output = "$ANTITHESIS_SDK_LOCAL_OUTPUT"
        self.write(f'run = "./audit; {replace}; cat a sdk.jsonl >b; cat b >{output}; echo 1 >{output}"')
        self.assertIn('"money" is false on test-1', self.ovid("--seed", 1, status=1))
        for malformed in ("./state always true true False money", f"echo '{{' >{output}"):
            self.write(f'run = "./audit; {malformed}"')
            self.assertIn("A record of test-1 cannot be read", self.ovid("--seed", 1, status=2))

    def test_what_must_be_reached_is_judged_over_all_seeds(self):
        for record, status in (
            ("sometimes true true false", 2),
            ("sometimes true true true", 0),
            ("always true false true", 2),
            ("always false false false", 0),
            ("reachability true false true", 2),
            ("reachability false false false", 0),
        ):
            with self.subTest(record):
                self.write(f'once = "./audit; ./state {record} rare"', "[]")
                self.assertIn("rare", self.ovid("--seeds", 2, "--junit", "junit.xml", status=status))
                errors = ET.parse(self.folder / "junit.xml").find("testsuite").get("errors")
                self.assertEqual(errors, str(status // 2))

    def test_shards_are_judged_together(self):
        self.write('folder = "t"', "[]")
        self.put("t/singleton_driver_a", "#!/bin/sh\n./audit; ./state sometimes true true false rare")
        self.put("t/singleton_driver_b", "#!/bin/sh\n./audit; ./state sometimes true true true rare")

        def shards():
            for shard in (1, 2):
                words = ["--seeds", 2, "--shard", f"{shard}/2", "--json", f"store/{shard}.json"]
                self.assertIn("--merge", self.ovid(*words, status=0))

        shards()
        self.assertRegex(
            self.ovid("--merge", "store/1.json", "store/2.json", status=0), "held in 1 of 2 +sometimes"
        )
        self.assertIn("are missing: 2", self.ovid("--merge", "store/1.json", status=2))
        self.assertIn("repeats shard 1", self.ovid("--merge", "store/1.json", "store/1.json", status=2))
        self.edit("t/singleton_driver_b", "true rare", "false rare")
        shards()
        self.assertIn(
            '"rare" held in no seed', self.ovid("--merge", "store/1.json", "store/2.json", status=2)
        )
        self.edit("t/singleton_driver_b", "sometimes", "always")
        self.ovid("--seeds", 2, "--shard", "1/2", "--json", "store/1.json", status=1)
        self.assertIn('"rare" is false', self.ovid("--merge", "store/2.json", "store/1.json", status=1))
        self.ovid("--seeds", 4, "--shard", "2/2", "--json", "store/2.json", status=0)
        self.assertIn("other seeds", self.ovid("--merge", "store/1.json", "store/2.json", status=2))

    def test_a_folder_runs_by_its_prefixes(self):
        self.write('folder = "v1/bank"\nrate = 5', top="time-limit = 10")
        helper = "/opt/antithesis/test/v1/bank/helper_note"
        self.put("v1/bank/helper_note", "#!/bin/sh\necho $1 >>order; sleep 0.2; ./audit; echo /$1 >>order")
        for name in ("first_", "parallel_driver_", "serial_driver_", "eventually_", "finally_"):
            self.put(f"v1/bank/{name}x", f"#!/bin/sh\n{helper} {name[:2]}{name[-2]}")
        self.put("v1/bank/anytime_x", "#!/bin/sh\n./audit")
        self.put("v1/bank/README.md", "")
        self.ovid("--seed", 1, status=0)
        order = " ".join((self.folder / "store/latest/nodes/test/order").read_text().split())
        self.assertRegex(order, "^fit /fit (/?par |ser /ser )+evy /evy fiy /fiy$")
        self.assertIn("par par", order)
        for before in order.split(" ser")[:-1]:
            self.assertEqual(before.count(" par"), before.count("/par"))
        self.put("v1/bank/paralel_driver_y", "#!/bin/sh")
        self.assertIn("must begin with first_", self.ovid(status=2))

    def test_a_command_can_stop_the_faults(self):
        self.write('run = "$ANTITHESIS_STOP_FAULTS 2; sleep 0.5; ./audit strictly; s=$?; sleep 3; exit $s"')
        self.edit("system.toml", "time-limit = 6", "time-limit = 20")
        self.ovid("--seeds", 3, status=0)
        self.edit("system.toml", "$ANTITHESIS_STOP_FAULTS", "true")
        self.assertIn("exit status 2", self.failure())


class Examples(InFolder):
    def setUp(self):
        super().setUp()
        self.python = CHECKOUT / "target" / "ci-python" / "bin"
        if not (self.python / "pytest").exists():
            self.skipTest("pytest is not installed; .ci/tools installs it")
        self.path = f"{self.python}{os.pathsep}{os.environ['PATH']}"

    @tiers.release_only
    def test_a_job_queue_with_the_sdk_for_python(self):
        self.require("redis-server")
        self.ovid("--init", "--example", "queue", status=0)
        self.edit(
            "system.toml", "\nfaults", "\ntime-limit = 6\nprogress-timeout = 10\nfault-interval = 1\nfaults"
        )
        self.edit("system.toml", '"partition", "reset", "terminate", "kill", "power-loss"', '"kill"')
        self.edit("jobs.py", "sleep(0.1)", "sleep(0.5)")
        text = self.ovid("--seeds", 2, status=0, PATH=self.path)
        self.assertRegex(text, r"held in \d of 2 +sometimes +a worker resumes")
        self.edit("system.toml", ' --recover"', '"')
        self.assertIn("These jobs have not run", self.failure(PATH=self.path))

    def test_a_kill_destroys_an_old_job_in_beanstalkd(self):
        self.require("beanstalkd")
        self.ovid("--init", "--example", "beanstalkd", status=0)
        self.assertIn("| job 1 is ", self.failure())

    @tiers.sampled
    def test_a_pytest_suite_on_postgresql(self):
        self.ovid("--init", "--example", "bank", status=0)
        self.edit("system.toml", '"partition", "reset", "terminate", "kill", ', "")
        options = self.with_postgresql()
        self.ovid("--seeds", 2, *tiers.size(["--time-limit=6"], ["--crash-points=20"]), status=0, **options)
        self.edit("system.toml", "-h 0.0.0.0", "-h 0.0.0.0 -c synchronous_commit=off")
        text = self.failure("--fail-fast", *tiers.size(["--time-limit=6"], []), **options)
        self.assertRegex(text, r"(?s)The test test_bank.py::\S+ has failed.*power-loss n1")
