"""A table of extensions, as people and spreadsheets save it, gives the right times or a message with the cause."""

from __future__ import annotations

import random
from datetime import date, timedelta

import packages  # noqa: F401
from class_support import zip_of
from grading_support import WithFolder

from ovid_grader.course import deadlines
from ovid_grader.intake import written_times
from ovid_grader.lab.cases import UsageError

DAY, EVENING = "2027-03-14T23:59:59", "2027-03-14T17:00:59"
STYLES = r"""<styleSheet><numFmts><numFmt numFmtId="164" formatCode="dd/mm/yyyy\ hh:mm"/>
<numFmt numFmtId="165" formatCode="0\ &quot;days&quot;;[Red]0"/></numFmts>
<cellXfs><xf numFmtId="0"/><xf numFmtId="14"/><xf numFmtId="164"/><xf numFmtId="165"/><xf numFmtId="20"/></cellXfs>
</styleSheet>"""


def workbook(cells, properties=""):
    """A workbook with one row: Ada, and numbers with their styles."""
    row = '<c t="str"><v>Ada</v></c>' + "".join(
        f'<c s="{style}"><v>{value}</v></c>' for style, value in cells
    )
    parts = {
        "xl/workbook.xml": f'<workbook>{properties}<sheets><sheet name="A" r:id="a"/></sheets></workbook>',
        "xl/_rels/workbook.xml.rels": '<R><Relationship Id="a" Target="a.xml"/>'
        '<Relationship Id="b" Target="styles.xml"/></R>',
        "xl/styles.xml": STYLES,
        "xl/a.xml": f"<worksheet><sheetData><row>{row}</row></sheetData></worksheet>",
    }
    return zip_of({name: text.encode() for name, text in parts.items()})


class Extensions(WithFolder):
    def read(self, data):
        path = self.folder / "extensions"
        path.write_bytes(data if isinstance(data, bytes) else data.encode())
        rows = deadlines.read_extensions(str(path), lambda name: name in ("Ada", "Bob", "ada@example.edu"))
        return [(name, time.isoformat()) for _, name, time in rows]

    def test_dates_with_one_meaning_are_read(self):
        for text, expected in (
            ("2027/3/14", DAY),
            ("14.03.2027", DAY),
            ("3/14/27", DAY),
            ("14-Mar-27", DAY),
            ("Sunday, March 14th, 2027", DAY),
            ("14. März 2027 17:00", EVENING),
            ("3/14/2027 5:00:00 PM", EVENING),
            ("2027-03-14 17:00 UTC", f"{EVENING}+00:00"),
            ("2027-03-14 17:00-05:00", f"{EVENING}-05:00"),
            ("2027-03-14T17:00:00", "2027-03-14T17:00:00"),
            ("2027-03-14T00:00", "2027-03-14T00:00:59"),
        ):
            with self.subTest(text):
                self.assertEqual(self.read(f'Ada,"{text}"'), [("Ada", expected)])

    def test_the_columns_are_found(self):
        for text in (
            "2027-03-14 17:00,Ada",
            "2027-03-14,17:00,Ada",
            "Lab 2,Spring\nBis;Wer\n14.03.2027 17:00;Ada\nSumme;",
            ",Ada,2027-03-14,17:00,ill",
            "No.,Reason,Name,Date\n1,Bob,Ada,2027-03-14 17:00\nTotal,,1,",
            "Timestamp,Email,Name,New deadline\n2027-02-20 09:00,ada@home.example,Ada,2027-03-14 17:00",
        ):
            with self.subTest(text):
                self.assertEqual(self.read(text), [("Ada", EVENING)])

    def test_the_date_cells_of_a_workbook(self):
        for cells, properties, expected in (
            ([(1, 46460)], "", DAY),
            ([(2, 46460)], "", DAY),
            ([(2, 46460.708333333299), (3, 46000)], "", EVENING),
            ([(1, 46460), (4, 17 / 24)], "", EVENING),
            ([(1, 46460 - 1462)], '<workbookPr date1904="1"/>', DAY),
        ):
            with self.subTest(cells):
                self.assertEqual(self.read(workbook(cells, properties)), [("Ada", expected)])

    def test_with_dots_the_day_comes_first(self):
        found = self.read("Ada;02.03.2027\nBob;2.3.27")
        self.assertEqual([f"{time}"[:10] for _, time in found], ["2027-03-02"] * 2)

    def test_nothing_is_guessed(self):
        for data, cause in (
            ("Bob,3/25/2027\nAda,3/4/2027", ":2: 3/4/2027: .*ambiguous; write 2027-03-04 or 2027-04-03"),
            ("4/3/2027 17:00;Ada", ":1: .*ambiguous"),
            ("Ada,27-03-14", "ambiguous; write 2014-03-27 or 2027-03-14"),
            ("Ada,2027-03-14 00:00:00", "2027-03-14 for the whole day"),
            ("Ada,2027-03-14T00:00:00.000Z", "2027-03-14 for the whole day"),
            ("46460,Ada", ":1: 46460: .*format the column as dates"),
            (workbook([(0, 46460)]), ":1: 46460: .*format the column as dates"),
            ("Ada,2027-03-01,2027-03-14", 'columns 2 and 3 have dates; .*"until"'),
            ("Name,Due,Extension\nAda,2027-03-01,3", ":2: 3: expected a time"),
            ("next week,Ada\n2027-03-14,Bob", ":1: next week: expected a time"),
            ("Ada,2027-03-14 noon", "expected a time"),
            ("Ada,2027-03-14 17:00 EST", "expected a time"),
            ("Ada,2027-03-14 25:00", "expected a time"),
            ("Ada,2027-02-30", "expected a time"),
            ("Ada,March 14", "expected a time"),
            ("Ada,2027-03-14\n,2027-03-15", ":2: the row names no student"),
        ):
            with self.subTest(data), self.assertRaisesRegex(UsageError, cause):
                self.read(data)

    def test_the_day_that_was_meant_is_always_among_the_readings(self):
        generator = random.Random(1)
        layouts = (
            "%Y-%m-%d",
            "%d/%m/%Y",
            "%m/%d/%Y",
            "%d.%m.%y",
            "%m/%d/%y",
            "%y-%m-%d",
            "%a %d %b %Y",
            "%B %d, %y",
        )
        for _ in range(1000):
            day = date(2020, 1, 1) + timedelta(generator.randrange(7000))
            text = day.strftime(generator.choice(layouts))
            self.assertIn(day, written_times.days_in(text), text)
