"""Builds one submission, runs its tests, and produces verdicts and findings. It prints nothing.

`lab_choice.py` selects the lab and its tests (`cases.py`), `uploads.py` unpacks and repairs the upload, and
`submission.py` builds it. For each test, `run.py` calls `script_run.py`, which starts a sandbox through `sandbox.py`.
The sandbox's supervisor (`jail.py`) is forked from a preloaded interpreter (`forkserver.py`). Its first process
(`inside.py`) sets up the file system (`view.py`) and runs the master. `verdict.py` and the lab's model judge the run,
`decision.py` gives the test its verdict, `hidden_tests.py` redacts the result, and `reports.py` formats it. For Gossip
Glomers, `maelstrom_run.py` starts `ovid maelstrom test --for-grader` in place of the master, and reads its result as
JSON. It searches with the runs of `lab/maelstrom_search.py`. `handout.py` and `starters.py` write what students
receive.

The search (`judge/search.py`) runs more scripts for each generated test. Their `disrupt` lines hand control to the
master's adversary, which sees each step's messages while they are still on the wire, and injects faults as ordinary
script lines. So do their `quorum` lines. `lab/ranges.py` spreads the scripts over the lab's ranges and crash points. A
failure is shrunk in turns by `smaller.py`, which tries its parts with other seeds, and by delta debugging in
`shrink.py`. `rounds.py` tells the failure of a quorum schedule in words.

While a submission's runs pass, `judge/sessions.py` sends them to a long-lived sandbox (`sandbox/session.py`). It
forks a master for each script, and lends all of them one engine. The engine keeps a `Journal` for each way of
starting the servers (`remote/shelf.rs`), answers repeated requests from it, and restores a snapshot at the first new
one. The master cannot tell, so it writes its record and its trace as usual. Whatever does not pass there runs again
in a new sandbox.
"""
