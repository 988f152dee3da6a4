"""The proxy that carries the traffic between servers and injects network faults.

`system/hosts.py` gives each server its own namespaces. Where there are none, `traced_host.py` runs it under `ovid
host`, with the files that `mounts.py` plans and the network of `steering.py`. `relay.py`, a separate process, mirrors
every open port into the other servers' networks and forwards TCP (`relay_tcp.py`) and UDP (`relay_udp.py`), applying
the faults in `links.py`. The grader converts the master's record into a history (`history.py`), which the lab's
`model.py` checks.
"""
