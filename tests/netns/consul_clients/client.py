"""Makes the key and session calls of PyPI's py-consul against the daemon at the address in the first argument.

It prints `locked` when it holds a lock, and goes on after a line of input.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import consul

client = consul.Consul(sys.argv[1], token=sys.argv[2])
kv, sessions = client.kv, client.session
mine, other = (sessions.create(name=name, ttl=60, lock_delay=0) for name in ("mine", "other"))
assert kv.put("python/a b", b"\xff\0", flags=7, cas=0)
assert kv.put("python/lock", "mine", acquire=mine)
index, entry = kv.get("python/a b")
with ThreadPoolExecutor() as pool:
    watcher = consul.Consul(sys.argv[1], token=sys.argv[2])
    blocked = pool.submit(watcher.kv.get, "python/a b", index=index)
    print("locked", flush=True)
    input()
    assert kv.get("python/a b", consistency="consistent")[1] == entry
    assert (entry["Value"], entry["Flags"]) == (b"\xff\0", 7)
    assert kv.put("python/a b", "new", cas=entry["ModifyIndex"])
    assert blocked.result()[1]["Value"] == b"new"
assert not kv.put("python/a b", "late", cas=entry["ModifyIndex"])
assert sessions.renew(mine)["ID"] == sessions.info(mine)[1]["ID"] == mine
assert {mine, other} <= {session["ID"] for session in sessions.list()[1]}
assert not kv.put("python/lock", "other", acquire=other)
assert sessions.destroy(mine)
assert kv.put("python/lock", "other", acquire=other)
assert kv.put("python/lock", None, release=other)
# This client sends no token with a transaction, so it has to ask its own host.
assert consul.Consul("127.0.0.1").txn.put([{"KV": {"Verb": "set", "Key": "python/c", "Value": "MQ=="}}])[
    "Results"
]
assert kv.get("python/", keys=True)[1] == ["python/a b", "python/c", "python/lock"]
assert kv.delete("python/", recurse=True)
assert kv.get("python/", recurse=True)[1] is None
