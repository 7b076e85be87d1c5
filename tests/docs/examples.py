"""The table of all rules is that of the study as it is now, and every example study is on the page."""

from tests import pages
from tests.docs import DOCS, ROOT, whole_text


def check(namespace, folder):
    text = (DOCS / "examples.md").read_text(encoding="utf-8")
    assert f"from study {pages.of_study()}" in whole_text("examples.md"), "python -m tests.pages"
    studies = [f for f in (ROOT / "examples").glob("*.yaml") if "\nstudy:" in f.read_text(encoding="utf-8")]
    assert studies
    assert [f.name for f in studies if f"raysim compare examples/{f.name}" not in text] == []
