from pathlib import Path

import pytest

from raysim._core.plugin import ConfigError
from raysim._tools.web.safe_paths import resolve_below_root


@pytest.fixture
def root(tmp_path):
    """A served folder with a run, and beside it what nobody may see."""
    (tmp_path / "served" / "study" / "a-0").mkdir(parents=True)
    (tmp_path / "served-too").mkdir()
    (tmp_path / "secret").write_text("secret")
    return (tmp_path / "served").resolve()


@pytest.mark.parametrize(
    "path",
    [
        "study",
        "study/a-0",
        "study/a-0/run.json",
        "not there/yet",
        "~",
        "..a",
        "a..",
        "lr=0.1, 50%",
        "ß✓",
        "a:b",
    ],
)
def test_paths_below_the_served_folder(root, path):
    assert resolve_below_root(root, path) == root / path
    assert resolve_below_root("s3://bucket/runs", path) == f"s3://bucket/runs/{path}"
    assert resolve_below_root(f"file://{root}", path) == f"file://{root}/{path}"


def test_an_empty_path_is_the_served_folder(root):
    assert resolve_below_root(root, "") == root
    assert resolve_below_root("s3://bucket/runs", "") == "s3://bucket/runs"


@pytest.mark.parametrize(
    "path",
    [
        *(
            "..",
            "../served-too",
            "../secret",
            "study/..",
            "study/../../secret",
            "study/a-0/../../../secret",
            "./study",
        ),
        *("/", "/etc/passwd", "//etc/passwd", "study//a-0", "study/", "study/.", "."),
        *("a\0b", "study\n", "a\x1b[2J", "a\u2028b", "\udcff"),
    ],
)
def test_malformed_paths_are_refused(root, path):
    for served in (root, f"file://{root}", "s3://bucket/runs"):
        with pytest.raises(ConfigError, match="not a path below"):
            resolve_below_root(served, path)


@pytest.mark.parametrize(
    ("link", "target"), [("out", ".."), ("out", "/"), ("out", "../served-too"), ("f", "../secret")]
)
def test_symbolic_links_out_of_the_folder_are_refused(root, link, target):
    (root / "study" / link).symlink_to((root / target).resolve())
    (root / "again").symlink_to(f"study/{link}")
    for path in (f"study/{link}", f"study/{link}/etc/passwd", "again", "again/not there"):
        for served in (root, f"file://{root}"):
            with pytest.raises(ConfigError, match="leaves the served folder"):
                resolve_below_root(served, path)


def test_symbolic_links_within_the_folder_are_followed(root):
    (root / "latest").symlink_to("study/a-0")
    assert resolve_below_root(root, "latest/run.json") == root / "study/a-0/run.json"


def test_circular_links_and_very_long_names(root):
    (root / "a").symlink_to("b")
    (root / "b").symlink_to("a")
    with pytest.raises(ConfigError, match="cycle"):
        resolve_below_root(root, "a/x")
    for path in ("x" * 5000, "/".join("x" * 5000)):
        found = resolve_below_root(root, path)
        assert isinstance(found, Path)
        assert found.is_relative_to(root)


@pytest.mark.parametrize(
    ("served", "path"),
    [
        ("s3://bucket/runs", "x::file:"),
        ("memory://runs", "a/b::c"),
        ("https://host/runs", "%2e%2e/secret"),
        ("https://host/runs", "a?b"),
    ],
)
def test_paths_with_special_meaning_in_urls_are_refused(served, path):
    with pytest.raises(ConfigError, match="special meaning"):
        resolve_below_root(served, path)
