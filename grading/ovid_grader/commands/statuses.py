"""The exit statuses of the grader."""

ALL_CORRECT, SOME_WRONG, USAGE, BUILD_FAILED = 0, 1, 2, 3
