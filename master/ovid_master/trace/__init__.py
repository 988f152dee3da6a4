"""The output of a run: answers, the record for the grader, and the capture for a trace."""
