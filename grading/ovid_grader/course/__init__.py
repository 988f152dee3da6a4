"""Grades a class: the queue, the stored records, the gradebook and the pages.

`class_export.py` reads the export, and `class_queue.py` runs one grader process for each submission.
`class_records.py` stores each verdict with hashes of the submission, the test and the setup, and keeps every record
that is replaced. `class_ledger.py` decides which verdicts count, `class_changes.py` compares two gradings, and
`class_merge.py` combines folders. `filled_roster.py` puts the scores into the teacher's roster through a `Sheet`
(`csv_sheet.py` or `xlsx_sheet.py`), which rewrites only the cells that change.
"""
