"""A release has a version of its own, or ``pip install --upgrade`` would keep the one before."""

import json
import re
from importlib.metadata import PathDistribution
from pathlib import Path

import pytest

from raysim._tools import cli

ROOT = Path(__file__).parents[2]


def test_the_version_is_that_of_the_changelog_s_first_section_and_above_the_others():
    number = lambda text: tuple(map(int, text.split(".")[:3]))
    now = re.search(r'^version = "(.+)"', (ROOT / "pyproject.toml").read_text(), re.M)[1]
    changelog = (ROOT / "docs/CHANGELOG.md").read_text(encoding="utf-8")
    first, *earlier = re.findall(r"^## (\d+\.\d+\.\d+)$", changelog, re.M)
    assert number(now) == number(first)
    assert earlier
    assert all(number(now) > number(version) for version in earlier)


@pytest.mark.parametrize(
    ("source", "said"),
    [
        (
            {"vcs_info": {"vcs": "git", "commit_id": "0123456789abcdef0123"}},
            "raysim 0.9.1 (commit 0123456789ab)",
        ),
        ({"dir_info": {"editable": True}}, "raysim 0.9.1"),
        (None, "raysim 0.9.1"),
    ],
)
def test_the_version_names_the_commit_that_pip_installed(source, said, tmp_path, monkeypatch, capsys):
    (tmp_path / "METADATA").write_text("Metadata-Version: 2.1\nName: raysim\nVersion: 0.9.1\n")
    if source:
        (tmp_path / "direct_url.json").write_text(json.dumps({"url": "https://example.com/raysim"} | source))
    monkeypatch.setattr(cli, "distribution", lambda name: PathDistribution(tmp_path))
    with pytest.raises(SystemExit) as ended:
        cli.main(["--version"])
    assert not ended.value.code
    assert capsys.readouterr().out.strip() == said
