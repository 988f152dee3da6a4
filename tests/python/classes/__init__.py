"""A teacher's work: exports, rosters, a class's records, gradebooks and autograders."""
