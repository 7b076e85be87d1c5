"""The first tier names files that exist, in the tests of every package."""

from tests.first_tier import FILES, TESTS


def test_its_files_exist():
    assert [file for file in FILES if not file.exists()] == []


def test_it_has_a_file_of_every_package():
    """Tests of GPUs need a process of their own, those of advice parse all the source, and loggers need trackers."""
    package = lambda file: file.relative_to(TESTS).parent.parts[:1]
    missing = set(map(package, TESTS.rglob("test_*.py"))) - set(map(package, FILES))
    assert missing == {("gpu",), ("advice",), ("loggers",)}
