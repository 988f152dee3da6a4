"""The master's code. docs/internals/grader.md describes its packages and their order.

The modules in the order in which a line of a script passes them: `script` (from bytes to checked commands, by the
table in `labs`), `runner` (what each command does), `readiness` (waiting for the grid), `grid` (the servers, and all
waiting), `connection` and `process` (one server's socket and process group), `report` (what is said). `text` is for
all that others wrote, `promises` and `survey` for `--dry-run`.

`network` isolates the servers on `hosts` and injects `faults` through the `relay`. For `--trace`, `capture` records
the run, and ovid converts it. All of them take the time from `clock`, which `virtual_time` can replace.
"""

import os

# As in Cargo.toml.
VERSION = "0.7.0"
# The folder with `master`, `grading` and `labs`.
CHECKOUT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
