"""`ovid test` says which lines its seeds reach, whatever the jobs and the shards, and changes no verdict by that."""

import json
import platform
import subprocess
import sys
import unittest

from systems import InFolder

# The seeds differ in the branch that they take.
DICE = """#include <stdio.h>
#include <sys/random.h>
int main(void) {
    unsigned char die;
    getrandom(&die, 1, 0);
    if (die % 4 == 0)
        puts("none");
    if (die % 4 == 1)
        puts("one");
    if (die % 4 == 2)
        puts("two");
    if (die % 4 == 3)
        puts("three");
    if (getrandom(&die, 1, 0) < 0)
        perror("getrandom"); // never
}
"""
CHECKSUM = """#include <stdio.h>
int unused(int *number) { return ++*number; }
int main(void) { return *(volatile unsigned char *)unused != 0x55; }
"""
KEEPER = """import os, socket
import journal

if os.path.exists("log"):
    journal.recover()  # fault
journal.append()
listener = socket.create_server(("", 8000))
while listener.accept()[0].send(b"x"):
    continue
print("awake")  # never
"""
JOURNAL = """def recover():
    open("log").read()  # fault

def append():
    try:
        with open("log", "a") as log:
            log.write("entry")
    except KeyError:  # never
        raise  # never
"""
JAVA = """package shop;
public class Till {
    static int refund(int cents) {
        return -cents; // never
    }
    public static void main(String[] words) {
        new Till();
        if (words.length > 0)
            refund(1); // never
    }
}
"""


def marked(text, *marks):
    return [number for number, line in enumerate(text.splitlines(), 1) if line.endswith(marks)]


@unittest.skipUnless(platform.machine() == "x86_64", "lines are measured only on x86-64")
class Coverage(InFolder):
    def compile(self, text, *flags):
        self.require("cc")
        self.put("main.c", text)
        subprocess.run(["cc", *flags, "-o", "main", "main.c"], cwd=self.folder, check=True)

    def missed(self, name="lines.info"):
        files = {}
        for record in (self.folder / name).read_text().split("end_of_record\n")[:-1]:
            fields = [line.split(":", 1) for line in record.splitlines()]
            counts = dict(map(int, value.split(",")) for key, value in fields if key == "DA")
            values = dict(fields)
            self.assertEqual([int(values["LF"]), int(values["LH"])], [len(counts), sum(counts.values())])
            files[values["SF"]] = [number for number, count in counts.items() if not count]
        return files

    def test_jobs_and_shards_give_the_same_lines_and_the_same_first_seeds(self):
        self.compile(DICE, "-g")
        (self.folder / "store").mkdir()
        run = ("--seeds", 24, "--store=store", "--coverage=store/lines.info", "--date=2040-01-01")

        def coverage(*words, name="report"):
            self.ovid(f"--json=store/{name}.json", *words, status=0)
            return json.loads((self.folder / f"store/{name}.json").read_text())["coverage"]

        whole = coverage(*run, "--", "./main")
        self.assertEqual(self.missed("store/lines.info"), {"main.c": marked(DICE, "never")})
        self.assertEqual(len(whole["new_lines"]), 4)
        self.assertEqual(coverage(*run, "--jobs=4", "--", "./main"), whole)
        for shard in (1, 2, 3):
            coverage(*run, f"--shard={shard}/3", "--", "./main", name=shard)
        merge = ("--coverage=store/all.info", "--merge", *(f"store/{shard}.json" for shard in (1, 2, 3)))
        self.assertEqual(coverage(*merge), whole)
        self.assertEqual(self.missed("store/all.info"), {"main.c": marked(DICE, "never")})

        coverage(*run[:3], run[4], "--shard=3/3", "--", "./main", name=3)
        self.assertIn("shards that have all run with it", self.ovid(*merge, status=2))

    def test_the_summary_says_whether_more_seeds_still_help(self):
        self.compile(DICE, "-g")
        new_lines = self.report("--seeds", 40, "--", "./main", status=0)["coverage"]["new_lines"]
        last = max(map(int, new_lines))
        self.assertRegex(
            self.ovid("--seeds", 2 * last, "--", "./main", status=0),
            rf"your compiled lines reached +12 of 13 \(92 %\); no seed after seed {last} has",
        )
        self.assertIn("still reached", self.ovid("--seeds", last, "--", "./main", status=0))
        self.compile(DICE)
        self.assertNotIn("lines reached", self.ovid("--seeds", 2, "--", "./main", status=0))
        self.assertIn(
            "and -g for C", self.ovid("--seeds", 2, "--coverage=lines.info", "--", "./main", status=0)
        )

    def test_a_program_counts_only_with_its_sources(self):
        self.compile(DICE, "-g", f"-fdebug-prefix-map={self.folder}=/usr/src/app")
        run = ("--seeds", 24, "--coverage=lines.info", "--", "./main")
        self.ovid(*run, status=0)
        self.assertEqual(self.missed(), {"main.c": marked(DICE, "never")})
        (self.folder / "main.c").unlink()
        self.assertIn("none were found", self.ovid(*run, status=0))

    def test_a_program_that_reads_its_own_code_is_not_blamed(self):
        self.compile(CHECKSUM, "-g", "-fcf-protection=none")
        text = self.ovid("--seeds", 3, "--coverage=lines.info", "--", "./main", status=0)
        self.assertIn("Note: No lines are measured", text)
        self.assertEqual(self.missed(), {})

    @unittest.skipIf(sys.version_info < (3, 11), "an older Python is not measured")
    def test_only_a_fault_reaches_the_recovery_of_a_python_server(self):
        self.put("keeper.py", KEEPER)
        self.put("journal.py", JOURNAL)
        self.put("ask.py", 'import socket\nsocket.create_connection(("n1", 8000)).recv(1)\n')
        self.put(
            "system.toml",
            'faults = ["kill"]\ntime-limit = 5\n[servers]\ncount = 1\nrun = "python3 keeper.py"\n'
            'ready = "sleep 0.1"\n[test]\ncheck = "python3 ask.py"\n',
        )
        self.ovid("--seeds", 3, "--coverage=lines.info", status=0)
        texts = {"ask.py": "", "journal.py": JOURNAL, "keeper.py": KEEPER}
        self.assertEqual(self.missed(), {name: marked(text, "never") for name, text in texts.items()})
        self.ovid("--seed", 1, "--only-faults=none", "--coverage=lines.info", status=0)
        self.assertEqual(
            self.missed(), {name: marked(text, "never", "fault") for name, text in texts.items()}
        )

    def test_a_class_of_java_is_found_in_the_project(self):
        self.require("javac")
        (self.folder / "src/shop").mkdir(parents=True)
        self.put("src/shop/Till.java", JAVA)
        subprocess.run(["javac", "-d", "out", "src/shop/Till.java"], cwd=self.folder, check=True)
        self.ovid("--seeds", 2, "--coverage=lines.info", "--", "java", "-cp", "out", "shop.Till", status=0)
        self.assertEqual(self.missed(), {"src/shop/Till.java": marked(JAVA, "never")})
