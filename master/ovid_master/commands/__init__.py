"""The command line, and the steps from it to a run."""
