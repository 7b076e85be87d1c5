"""Every example study is on the page."""

from tests.docs import DOCS, ROOT


def check(namespace, folder):
    text = (DOCS / "examples.md").read_text(encoding="utf-8")
    studies = [f for f in (ROOT / "examples").glob("*.yaml") if "\nstudy:" in f.read_text(encoding="utf-8")]
    assert studies
    assert [f.name for f in studies if f"raysim compare examples/{f.name}" not in text] == []
