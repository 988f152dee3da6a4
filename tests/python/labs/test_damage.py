"""A server repairs or reports each damaged file, and outlives a failed sync."""

from __future__ import annotations

import json
import os
import re
import shutil
import struct
from collections.abc import Callable
from pathlib import Path

import tiers
from consul_support import LIMIT_SECONDS, OVID, Agent, AgentCase, run
from grading_support import wait_for
from systems import InFolder

SEGMENT = "0000000001.segment"
PAGE_BYTES = 4096


def file_of(agent: Agent, name: str) -> Path:
    (path,) = agent.home.rglob(name)
    return path


def kill(*agents: Agent) -> None:
    for agent in agents:
        agent.process.kill()
        agent.process.wait()


def problems(agent: Agent) -> str:
    return " ".join(json.loads(agent.exchange("GET", "operator/autopilot/health")[1])["Problems"])


class DamageTest(AgentCase):
    def until(self, condition: Callable[[], object]) -> None:
        is_met = wait_for(lambda: bool(condition()), LIMIT_SECONDS)
        self.assertTrue(is_met, "\n".join(agent.output() for agent in self.agents))

    def start(self, *agents: Agent) -> None:
        for agent in agents:
            joins = [f"--join={other.ip}" for other in self.agents if other is not agent]
            agent.start_ovid("--voters", str(len(self.agents)), *joins)

    def voters(self, count: int) -> list[Agent]:
        self.agents = [self.agent(host, f"n{host}") for host in range(1, count + 1)]
        self.start(*self.agents)
        self.await_health()
        return self.agents

    def await_health(self) -> None:
        self.until(lambda: all(it.request("PUT", "kv/up")[1] and not problems(it) for it in self.agents))

    def answer(self, agent: Agent, method: str, path: str, body: object = None):
        """Repeats a request during elections."""
        replies = []
        self.until(lambda: replies.append(agent.request(method, path, body)) or replies[-1][0] < 500)
        return replies[-1][1]

    def acquire(self, agent: Agent, name: str) -> bool:
        session = self.answer(agent, "PUT", "session/create", {"Name": name, "NodeChecks": [], "TTL": "1h"})
        return self.answer(agent, "PUT", f"kv/lock?acquire={session['ID']}")

    def cut_log(self, agent: Agent, text: bytes) -> None:
        segment = file_of(agent, f"voter.store/{SEGMENT}")
        # The cut falls between two items, and no rows reveal it.
        data = segment.read_bytes()
        os.truncate(segment, data.rindex(0, 0, data.index(text)))
        segment.with_name("rows.redb").unlink(missing_ok=True)
        self.assertIn("cut off", run(OVID, "log", "verify", segment.parent).stdout)

    def stop_with_row(self, agent: Agent, text: bytes) -> Path:
        self.until(lambda: any(text in it.read_bytes() for it in agent.home.rglob("voter.store/rows.redb")))
        agent.process.terminate()
        agent.process.wait()
        return file_of(agent, "voter.store/rows.redb")

    def test_a_voter_with_a_short_log_grants_no_lock_twice(self) -> None:
        intact, damaged, behind = self.voters(3)
        self.answer(behind, "PUT", "kv/shared-key")
        self.stop_with_row(behind, b"shared-key")
        self.assertIs(self.acquire(damaged, "owner"), True)
        kill(intact, damaged)
        self.cut_log(damaged, b"owner")
        self.start(damaged, behind)
        self.until(lambda: "no complete copy of the keys: n2" in problems(behind))
        self.assertEqual(behind.request("GET", "kv/lock")[0], 500)
        self.start(intact)
        self.await_health()
        self.assertIs(self.acquire(behind, "rival"), False)

    def test_a_sole_voter_with_a_short_log_waits_until_the_loss_is_accepted(self) -> None:
        (agent,) = self.voters(1)
        for key in ("kept", "forgotten"):
            self.answer(agent, "PUT", f"kv/{key}")
        kill(agent)
        self.cut_log(agent, b"forgotten")
        self.start(agent)
        self.until(lambda: "the only voter has lost a part of its log" in problems(agent))
        self.ok(run(OVID, "gossip", "voters", "recover", "--accept-data-loss", "--http", agent.http))
        for _ in range(2):
            self.await_health()
            self.assertEqual(self.answer(agent, "GET", "kv/?keys"), ["kept", "up"])
            kill(agent)
            self.start(agent)

    def test_rows_with_a_wrong_pointer_are_rebuilt(self) -> None:
        (agent,) = self.voters(1)
        keys = [f"tree/{number:02}" for number in range(40)]
        for key in keys:
            self.answer(agent, "PUT", f"kv/{key}", b"x" * 600)
        rows = self.stop_with_row(agent, keys[-1].encode())
        data = bytearray(rows.read_bytes())
        # A branch page of redb has type 2, a count of keys, and each child's checksum and then its number.
        for page in range(0, len(data), PAGE_BYTES):
            kind, count = struct.unpack_from("<BxH", data, page)
            if kind == 2 and count > 3:
                at = page + 8 + 16 * (count + 1) + 8 * (count // 2)
                data[at : at + 8] = data[at + 8 : at + 16]
        rows.write_bytes(data)
        self.start(agent)
        self.await_health()
        self.assertEqual(self.answer(agent, "GET", "kv/tree/?keys"), keys)
        self.assertTrue(rows.with_name("rows.damaged").exists())

    def test_rows_with_a_flipped_bit_are_rebuilt(self) -> None:
        agent, *_ = self.voters(3)
        self.answer(agent, "PUT", "kv/colour-2", 7)
        rows = self.stop_with_row(agent, b"colour-2")
        rows.write_bytes(rows.read_bytes().replace(b"colour-2", b"colour-3"))
        self.start(agent)
        self.await_health()
        self.assertEqual(self.answer(agent, "GET", "kv/colour?keys&stale"), ["colour-2"])
        self.assertTrue(rows.with_name("rows.damaged").exists())

    def test_a_lost_record_stops_the_daemon_until_it_is_accepted(self) -> None:
        (agent,) = self.voters(1)
        for name in ("first-2", "second-2", "third-2"):
            agent.request("PUT", "agent/service/register", {"Name": name})
        segment = file_of(agent, f"gossip.local/{SEGMENT}")
        notice, reports = segment.with_name("lost"), []
        for name in (b"first", b"third"):
            for _ in range(2):
                kill(agent)
                segment.write_bytes(segment.read_bytes().replace(name + b"-2", name + b"-3"))
                agent.start_after_loss(notice, "--voters", "1")
            reports += re.findall(r"records \d+", notice.read_text())
            notice.unlink()
            agent.wait_for_api()
            self.await_health()
        self.assertEqual((len(reports), len(set(reports)), agent.services()), (2, 2, ["second-2"]))

    def test_herd_leaves_no_key_file_that_it_could_not_write(self) -> None:
        script = 'trap "" XFSZ; ulimit -f 0; exec "$@"'
        result = run(
            "sh",
            "-c",
            script,
            "sh",
            OVID,
            "herd",
            "serve",
            "--data",
            self.folder,
            "--listen",
            f"{self.network}.1",
        )
        self.assertIn("the key file", result.stderr)
        self.assertEqual(list(self.folder.glob("herd.*")), [])

    def test_a_voting_daemon_that_cannot_open_its_log_exits(self) -> None:
        (agent,) = self.voters(1)
        kill(agent)
        log = file_of(agent, "gossip.local")
        shutil.rmtree(log)
        log.touch()
        result = run(OVID, "gossip", "serve", "--config-dir", agent.folder, "--voters", "1")
        self.assertEqual(result.returncode, 2)
        self.assertIn("cannot read the stored state", result.stderr)


class FailedSyncTest(InFolder):
    @tiers.sampled
    def test_clients_learn_the_cause_and_the_voter_recovers(self) -> None:
        put = "curl --silent --fail-with-body --max-time 30 -X PUT {address}:8500/v1/kv/key"
        self.put(
            "system.toml",
            f"""faults = ["sync-error"]
            time-limit = 6
            fault-interval = 1
            longest-fault = 3
            [servers]
            run = "{OVID} gossip serve --voters 1 --advertise {{address}} --http {{address}}:8500"
            ready = "{put}"
            [test]
            run = ["{put}; true", "curl --silent {{address}}:8500/v1/operator/autopilot/health; true"]
            """,
        )
        replies, cause = "", "unavailable: n1 reports trouble: [^;]*sync"
        for seed in (1, 2, 3):
            self.ovid("--seed", seed, status=0)
            replies += (self.folder / "store/latest/commands.jsonl").read_text()
            if re.search(cause, replies) and not tiers.has_all_seeds():
                break
        self.assertRegex(replies, cause)
