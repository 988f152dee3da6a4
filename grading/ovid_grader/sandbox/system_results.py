"""Copies the results of `ovid test` out of a sandbox. Its hosts cannot write to these places."""

from __future__ import annotations

import os

from ovid_master.system import trace_files

# In the temporary folder of a test.
STORE = "ovid-store"
REPORT = "report.json"


def collect(temporary: str, target: str) -> None:
    """Copies the report, and the trace and the logs of the run that it shows."""
    store = os.path.join(temporary, STORE)
    trace_files.collect(store, target, (REPORT,))
    for name in ("trace.jsonl", trace_files.LOG, trace_files.CALL_LOG):
        trace_files.collect(os.path.join(store, "latest", "."), target, (name,))
    trace_files.collect(os.path.join(store, "latest", "node-logs"), target, trace_files.OUTPUTS)
