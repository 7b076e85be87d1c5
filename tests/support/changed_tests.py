"""Prints the paths whose slow tests ``.ci/run`` runs: ``python -m tests.support.changed_tests COMMIT``."""

import ast
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
ALWAYS = ("test_mission.py", "test_pages.py", "test_readme.py", "reference")
"""The tests in ``tests/system`` that any change can break."""
ELSEWHERE = {
    "examples/": ("test_examples.py", "test_notebooks.py", "test_papers.py"),
    "tuning/papers/": ("test_papers.py",),
}
"""Further ones there, by the folder that they test."""


def code_of(source):
    """A module's syntax without comments and docstrings. The unmarked tests and those of the manual read these."""
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value.value = ""
    return ast.dump(tree)


def mirror(file):
    """A changed test file itself, or the nearest folder of tests that mirrors the file's; else None."""
    path = Path(file)
    top = path.parts[0]
    is_of_manual = path.suffix == ".md" or file.startswith("tests/system/docs/")
    if is_of_manual or top not in ("raysim", "tuning", "cluster", "tests"):
        return None
    if top == "tests" and path.match("test_*.py"):
        return file if (ROOT / file).exists() else None
    folders = [name.removeprefix("_") for name in path.parts[top in ("raysim", "tests") : -1]]
    nearest = (Path("tests", *folders[:depth]) for depth in range(len(folders), 0, -1))
    return next((folder.as_posix() for folder in nearest if any((ROOT / folder).rglob("test_*.py"))), None)


def paths_for(changed):
    """The tests of these files, and those that any change can break. The GPU's tests need a process of their own."""
    names = set(ALWAYS)
    for folder, tests in ELSEWHERE.items():
        if any(file.startswith(folder) for file in changed):
            names.update(tests)
    paths = {*(f"tests/system/{name}" for name in names), *filter(None, map(mirror, changed))}
    return sorted(path for path in paths if not path.startswith("tests/system/gpu"))


if __name__ == "__main__":
    git = lambda *words: subprocess.check_output(["git", *words], cwd=ROOT, encoding="utf-8")
    differing = lambda *words: git("diff", "--name-only", "--no-renames", sys.argv[1], *words).splitlines()
    reworded = {
        file
        for file in differing("--diff-filter=M", "--", "*.py")
        if code_of(git("show", f"{sys.argv[1]}:{file}")) == code_of((ROOT / file).read_bytes())
    }
    changed = differing("--") + git("ls-files", "--others", "--exclude-standard").splitlines()
    print(*paths_for([file for file in changed if file not in reworded]))
