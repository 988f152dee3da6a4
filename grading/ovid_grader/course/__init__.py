"""Grades a class: the queue, the stored records, the gradebook and the pages.

`class_queue.py` runs one grader process for each submission. `class_records.py` stores each verdict with hashes of the
submission and the test, and keeps every record that is replaced. `class_verdicts.py` decides which verdicts count,
and `class_merge.py` combines folders.

`class_grades.py` computes a score from the verdicts and the class's rules. `class_publisher.py` lets `class_audit.py`
compare it with the ledger (`class_ledger.py`), enters the difference, and only then writes the gradebook and the pages
(`class_results.py`). `filled_roster.py` turns the teacher's roster into the gradebook.

`class_entries.py` selects the attempts that may count, by the rules in `late_policy.py`. All files are written through
`transaction.py`, under `folder_lock.py`. `class_history.py` lists the commands, to which `class_undo.py` returns.
"""
