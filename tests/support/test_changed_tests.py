"""The slow tests that ``.ci/run`` chooses for a change."""

import pytest

from tests.support.changed_tests import code_of, paths_for


@pytest.mark.parametrize(
    ("file", "added"),
    [
        ("raysim/rules/scaffold.py", {"tests/rules"}),
        ("raysim/_coordinator/audit/audit_schedule.py", {"tests/coordinator/audit"}),
        ("raysim/_tools/web/assets/vendor/any.js", {"tests/tools/web"}),
        ("tuning/sweep.py", {"tests/tuning"}),
        ("tuning/papers/paper.py", {"tests/tuning/papers", "tests/system/test_papers.py"}),
        ("cluster/setup.sh", {"tests/cluster"}),
        ("tests/rules/every_rule.py", {"tests/rules"}),
        ("tests/rules/test_scaffold.py", {"tests/rules/test_scaffold.py"}),
        ("tests/rules/test_that_was_deleted.py", set()),
        ("tests/system/gpu/test_first.py", set()),
        ("raysim/parts.py", set()),
        ("docs/rules.md", set()),
        ("cluster/README.md", set()),
        ("tests/system/docs/rules.py", set()),
    ],
)
def test_a_change_adds_the_tests_that_mirror_it(file, added):
    always = set(paths_for([]))
    assert {"tests/system/test_pages.py", "tests/system/reference"} <= always
    assert set(paths_for([file])) == always | added


def test_only_docstrings_and_comments_do_not_count_as_a_change():
    source = 'def greet():\n    """Doc."""\n    return "hello"  # why\n'
    assert code_of(source) == code_of(source.replace("Doc", "Other").replace("why", "because"))
    assert code_of(source) != code_of(source.replace("hello", "bye"))
