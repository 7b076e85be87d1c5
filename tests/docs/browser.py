"""What docs/browser.md says of its example."""

from tests.commands import call


def check(namespace, folder):
    assert namespace["server"].url.startswith("http://127.0.0.1:")
    assert call("report", "runs", "-o", "report.html") == 0
    assert '"first"' in (folder / "report.html").read_text(encoding="utf-8")
