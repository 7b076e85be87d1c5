"""A plug-in of pytest: the slow tests that a landing runs.

``--slow-share=BASE`` keeps, in this order: ``ALWAYS``; the files that belong to what has changed since the commit BASE;
and one in ``SHARES`` of the other files, drawn by the hash of HEAD. With ``--minutes``, no further test begins once
that time is over, but for those in ``ALWAYS``.
"""

import hashlib
import subprocess
import time
from pathlib import Path, PurePosixPath

import pytest

ROOT = Path(__file__).parents[1]
SHARES = 8
ALWAYS = (
    "tests/runtime/actors/test_actors.py::test_resume_on_another_number_of_actors",
    "tests/runtime/actors/test_actors.py::test_an_actor_killed_in_a_round_does_not_change_results",
    "tests/tuning/tune/test_sweep_tune.py::test_the_same_numbers_as_in_this_process",
)
ELSEWHERE = {
    "examples": ("tests/test_examples.py", "tests/test_papers.py", "tests/test_notebooks.py"),
    "tuning/papers": ("tests/test_papers.py",),
}
"""Tests that do not stand where the tree is mirrored, by the folder that they are for."""
LATE = "no time left; .ci/run full has it"


def pytest_addoption(parser):
    parser.addoption(
        "--slow-share", metavar="BASE", help="run what has changed since this commit, and a share"
    )
    parser.addoption("--minutes", type=float, help="with --slow-share: begin no further test after this time")


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout


def tests_for(changed):
    """The files and folders with the tests of a changed file. A folder stands for its own files only."""
    path = PurePosixPath(changed)
    found = {each for folder, files in ELSEWHERE.items() if path.is_relative_to(folder) for each in files}
    if path.parts[0] == "tests":
        is_helper = not path.name.startswith("test_") and len(path.parts) > 2
        return {str(path.parent) if is_helper else changed}
    if path.parts[0] not in ("raysim", "tuning", "cluster") or path.suffix == ".md":
        return found
    mirrored = PurePosixPath("tests", *path.parts[path.parts[0] == "raysim" :])
    folder = next(folder for folder in mirrored.parents if (ROOT / folder).is_dir())
    return found | {f"tests/test_{path.stem}.py" if len(folder.parts) == 1 else str(folder)}


def rank(name, changed, commit):
    """A test's place in the order above, by its node id; None if it is left out."""
    file = name.partition("::")[0]
    if name.partition("[")[0] in ALWAYS:
        return 0
    if file in changed or str(PurePosixPath(file).parent) in changed:
        return 1
    return 2 if hashlib.sha256(f"{commit} {file}".encode()).digest()[0] % SHARES == 0 else None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    yield  # after the samples are drawn, which must not depend on the share
    if base := config.option.slow_share:
        changed = {each for file in git("diff", "--name-only", base).splitlines() for each in tests_for(file)}
        commit = git("rev-parse", "HEAD")
        ranks = {item: rank(item.nodeid, changed, commit) for item in items}
        config.hook.pytest_deselected(items=[item for item in items if ranks[item] is None])
        kept = [item for item in items if ranks[item] is not None]
        # A file's tests stay together, since they share fixtures. Which changed folder comes last rotates too.
        first = {}
        for item in kept:
            first[item.path] = min(ranks[item], first.get(item.path, ranks[item]))
        turn = lambda item: hashlib.sha256(f"{commit} {item.path.name}".encode()).digest()
        items[:] = sorted(kept, key=lambda item: (first[item.path], turn(item)))


BEGAN = time.monotonic()


def pytest_runtest_setup(item):
    minutes = item.config.option.minutes
    if minutes and time.monotonic() - BEGAN > 60 * minutes and item.nodeid.partition("[")[0] not in ALWAYS:
        pytest.skip(LATE)
