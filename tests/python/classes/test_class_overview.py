"""The overview of a class fits a phone's screen in a real browser."""

import html
import json
import re
import shutil
import subprocess
import unittest

from grading_support import PATIENCE_SECONDS

from classes import test_class_files
from classes.test_class_files import LATE, MOODLE, THURSDAY, WORKSHEET

BROWSER = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
# A headless window has a minimum width, but a frame has none.
FRAME = """<meta charset="utf-8"><iframe style="width: 390px; border: 0" srcdoc="{}" onload="
  const page = this.contentDocument, cells = [...page.querySelectorAll('table:last-of-type td')];
  const lines = (cell) => {{
    const range = page.createRange();
    range.selectNodeContents(cell);
    return range.getClientRects().length;
  }};
  document.title = JSON.stringify([
    page.documentElement.scrollWidth,
    cells.filter((cell) => cell.textContent == 'graded').map(lines),
  ]);
"></iframe>"""


@unittest.skipUnless(BROWSER, "Chromium is not installed")
class Phone(test_class_files.WithTeacher):
    def test_nothing_is_off_the_screen_and_no_status_is_broken_into_letters(self):
        status = "Submitted - Extension granted until: 2 March 2027, 5:00 PM"
        self.run_class(MOODLE, WORKSHEET.format(status, "95", THURSDAY, ""), *LATE)
        frame = self.folder / "frame.html"
        frame.write_text(FRAME.format(html.escape(self.overview())), encoding="utf-8")
        flags = ["--headless", "--no-sandbox", "--disable-gpu", f"--user-data-dir={self.folder / 'profile'}"]
        command = [BROWSER, *flags, "--disable-background-networking", "--dump-dom", frame.as_uri()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=True)
        width, lines = json.loads(re.search(r"<title>(\[.*?)</title>", done.stdout)[1])
        self.assertLessEqual(width, 390)
        self.assertEqual(lines, [1, 1])
