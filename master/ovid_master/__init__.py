"""The master's code. ARCHITECTURE.md describes the packages, each of which imports only those before it."""

import os

# As in Cargo.toml.
VERSION = "0.5.0"
# The folder with `master`, `grading` and `labs`.
CHECKOUT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
