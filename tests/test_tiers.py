"""The first tier names files that exist, in every folder of tests."""

from tests.first_tier import FILES, TESTS


def test_its_files_exist():
    assert [file for file in FILES if not file.exists()] == []


def test_it_has_a_file_of_every_folder():
    """Tests of GPUs need a process of their own, those of advice parse all the source, and loggers need trackers."""
    folders = {file.parent for file in TESTS.rglob("test_*.py")}
    assert folders - {file.parent for file in FILES} == {
        TESTS / name for name in ("gpu", "advice", "loggers")
    }
