"""Grading one submission: sandboxes, builds, verdicts, the search and reports."""
