"""The first tier names files that exist, in the tests of every package. A landing runs a share of the slow tier."""

from tests import slow_share
from tests.first_tier import FILES, TESTS


def test_its_files_exist():
    assert [file for file in FILES if not file.exists()] == []


def test_it_has_a_file_of_every_package():
    """Tests of GPUs need a process of their own, those of advice parse all the source, and loggers need trackers."""
    package = lambda file: file.relative_to(TESTS).parent.parts[:1]
    missing = set(map(package, TESTS.rglob("test_*.py"))) - set(map(package, FILES))
    assert missing == {("gpu",), ("advice",), ("loggers",)}


def test_a_change_brings_the_slow_tests_of_its_folder():
    of = slow_share.tests_for
    assert of("raysim/runtime/actors/transport.py") == {"tests/runtime/actors"}
    assert of("raysim/web/assets/page.js") == {"tests/web"}
    assert of("raysim/saving.py") == {"tests/test_saving.py"}
    assert of("tuning/papers/claims.py") == {"tests/tuning/papers", "tests/test_papers.py"}
    assert of("cluster/aws.yaml") == {"tests/cluster"}
    assert of("tests/web/test_page.py") == {"tests/web/test_page.py"}
    assert of("docs/runs.md") == set()
    assert slow_share.rank("tests/web/test_page.py::test_it[1]", {"tests/web"}, "") == 1


def test_the_share_rotates_through_all_files_and_some_tests_always_run():
    files = [str(file.relative_to(TESTS.parent)) for file in TESTS.rglob("test_*.py")]
    shares = [{f for f in files if slow_share.rank(f"{f}::test", set(), commit)} for commit in range(100)]
    assert set().union(*shares) == set(files)
    assert max(map(len, shares)) < 2 * len(files) / slow_share.SHARES
    for name in slow_share.ALWAYS:
        file, _, test = name.partition("::")
        assert f"def {test}(" in (TESTS.parent / file).read_text()
