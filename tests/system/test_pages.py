"""Every page: its examples run, its commands can be called as they stand, and its links lead somewhere.

``tests/system/docs`` has what the examples of single pages need, and what is asserted of their results.
"""

import importlib
import os
import re
import shlex
import sys
import types
from pathlib import Path

import click
import pytest
import typer
import yaml

import raysim as rs
from raysim._core.user_code.import_paths import search_modules_in
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import merge_changes
from raysim._tools.cli import app
from raysim._tools.cli.read_experiments import read, read_study
from raysim.tuning import Regimes, sweep_from_yaml
from tests.system.docs import DOCS, ROOT, blocks, commands, prose, whole_text, with_further

pytestmark = pytest.mark.usefixtures("unchanged_product")

MANUAL = sorted(DOCS.rglob("*.md"))
SHORT = [
    path
    for name in ("examples", "examples/papers", "cluster", "tuning")
    for path in (ROOT / name).glob("README.md")
]
PAGES = [ROOT / "README.md", *MANUAL, *SHORT]
EXAMPLES = sorted(
    file for file in (ROOT / "examples").rglob("*.yaml") if "/papers" not in str(file.relative_to(ROOT))
)


def name(path):
    return path.relative_to(ROOT).as_posix()


def text(path):
    return path.read_text(encoding="utf-8")


def files(*suffixes):
    """The project's files, without hidden folders and what builds and runs leave behind."""
    for folder, below, names in os.walk(ROOT):
        below[:] = [
            inner
            for inner in below
            if not re.fullmatch(r"\..*|build|runs|__pycache__|.*\.egg-info", inner)
            and not Path(folder, inner, "pyvenv.cfg").exists()
        ]
        yield from (Path(folder, file) for file in names if file.endswith(suffixes))


# ---- examples --------------------------------------------------------------------------------------------------------


def with_examples():
    """The pages that have examples to run, each with its module in ``tests/system/docs`` or None."""
    for page in sorted(DOCS.glob("*.md")):
        has_module = (ROOT / "tests/system/docs" / f"{page.stem}.py").exists()
        module = importlib.import_module(f"tests.system.docs.{page.stem}") if has_module else None
        if module or any(b.runs and b.language in ("python", "yaml") for b in blocks(whole_text(page.name))):
            yield pytest.param(page, module, id=name(page), marks=getattr(module, "MARKS", ()))


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A reader's current folder, with ``examples`` in it; modules imported from it are forgotten afterwards."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    for file in tmp_path.glob("*.py"):
        sys.modules.pop(file.stem, None)


def load(path):
    """Read an experiment, a study, a sweep or a probe of regimes, as its command would."""
    tree = config.read(text(path))
    with search_modules_in(path.parent):
        if "study" in tree:
            return read_study(path)
        if "sweep" in tree:
            return sweep_from_yaml(text(path), [], None, path)
        if "regimes" in tree:
            return Regimes.from_yaml(text(path), [], path.stem)
        return read(path)


def load_fragment(fragment, folder):
    """Read the quick start with a fragment's fields in place of its own or, if they are not whole, merged into them."""
    base, fields = config.read(text(ROOT / "examples" / "quickstart.yaml")), config.read(fragment)
    path = folder / "fragment.yaml"
    path.write_text(yaml.safe_dump(base | fields, sort_keys=False), encoding="utf-8")
    try:
        return load(path)
    except rs.ConfigError:
        shared = {key: value for key, value in fields.items() if key in base}
        path.write_text(
            yaml.safe_dump(fields | merge_changes(base, shared), sort_keys=False), encoding="utf-8"
        )
        return load(path)


@pytest.mark.slow
@pytest.mark.parametrize(("page", "module"), list(with_examples()))
def test_examples_run_as_printed(page, module, folder, monkeypatch):
    """Python runs in order, as one script. A block that names a file is written to it; Python is added to its end."""
    if hasattr(module, "prepare"):
        module.prepare(folder)
    script = types.ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", script)
    examples = [
        (part, block) for part in with_further(page.name) for block in blocks(text(part)) if block.runs
    ]
    for part, block in examples:
        if block.file:
            with (folder / block.file).open(
                "a" if block.language == "python" else "w", encoding="utf-8"
            ) as file:
                file.write(block.code + "\n\n")
        if block.language == "python":  # errors have the page's line numbers
            exec(compile("\n" * (block.line - 1) + block.code, str(part), "exec"), vars(script))
    for part, block in examples:
        if block.language == "yaml":
            try:
                load(folder / block.file) if block.file else load_fragment(block.code, folder)
            except rs.ConfigError as error:
                pytest.fail(f"{name(part)}, line {block.line}: {error}")
    if hasattr(module, "check"):
        module.check(vars(script), folder)


@pytest.mark.slow
@pytest.mark.parametrize("page", [page for page in PAGES if any(commands(text(page)))] + EXAMPLES, ids=name)
def test_commands_are_taken_as_they_stand(page):
    """Parsed by the command line itself, which refuses what it does not know; files are there, and what it takes."""
    root = typer.main.get_command(app)
    found = list(commands(text(page)))
    assert found
    for line in found:
        called, *arguments = shlex.split(line)[1:]
        command = root.get_command(click.Context(root), called)
        assert command is not None or called == "COMMAND", line
        if "--help" in arguments:
            continue
        command.make_context(called, list(arguments))
        for word in arguments:
            if word.startswith(("examples/", "cluster/")):
                assert (ROOT / word).exists(), line
                if called in ("run", "plot"):
                    read(ROOT / word)  # refuses a study or sweep


# ---- links -----------------------------------------------------------------------------------------------------------


def links(page):
    """The file and the anchor of every link that stays in the repository."""
    plain = re.sub(r"`[^`]*`", "code", prose(text(page)))
    for link in re.findall(r"\]\(([^):\s]+)\)", plain):
        file, _, anchor = link.partition("#")
        yield (page.parent / file).resolve() if file else page, anchor


def anchors(page):
    """As GitHub makes them of headings: a repeated one gets a number."""
    found, seen = set(re.findall(r'<a (?:id|name)="([^"]+)"', text(page))), []
    for heading in re.findall(r"^#+ (.+)$", prose(text(page)), re.M):
        words = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading)
        anchor = re.sub(r"[^\w\- ]", "", words.strip().lower()).replace(" ", "-")
        found.add(f"{anchor}-{seen.count(anchor)}" if anchor in seen else anchor)
        seen.append(anchor)
    return found


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_links_and_names_of_files_lead_somewhere(page):
    broken = [
        f"{os.path.relpath(file, ROOT)}#{anchor}".rstrip("#")
        for file, anchor in links(page)
        if not file.exists() or (anchor and file.suffix == ".md" and anchor not in anchors(file))
    ]
    named = re.findall(r"`((?:raysim|tuning|examples|cluster|tests|docs)/[\w/.]+)`", text(page))
    broken += [file for file in named if not (ROOT / file).exists()]
    assert not broken, ", ".join(broken)


def test_every_page_is_in_the_index():
    """The reference has an index of its own."""
    missing = []
    for page in MANUAL:
        index = (page.parent.parent if page.name == "README.md" else page.parent) / "README.md"
        if page not in {file for file, _ in links(index)}:
            missing.append(name(page))
    assert not missing, ", ".join(missing)


def test_every_example_study_is_listed():
    listed = text(ROOT / "examples" / "README.md")
    studies = [name(file) for file in EXAMPLES if "\nstudy:" in text(file)]
    assert studies
    assert [file for file in studies if f"raysim compare {file}" not in listed] == []


def test_no_page_lies_elsewhere():
    stray = [name(page) for page in files(".md") if page not in PAGES]
    assert not stray, ", ".join(stray)


@pytest.mark.slow
def test_other_files_name_only_pages_that_exist():
    """A name counts from the root, from the file's folder or from the manual's. Tests make up pages of their own."""
    missing = [
        f"{name(file)}: {page}"
        for file in files(".py", ".yaml", ".yml", ".ipynb", ".toml", ".sh", ".js", ".html")
        if ROOT / "tests" not in file.parents
        for page in re.findall(r"(?<![\w/.~{}*-])((?:\.\./)*[\w/-]+\.md)\b", text(file))
        if not any((start / page).exists() for start in (ROOT, file.parent, DOCS, DOCS / "reference"))
    ]
    assert not missing, ", ".join(missing)


def test_the_first_page_is_short():
    assert len(text(ROOT / "README.md").splitlines()) <= 150


def test_the_guide_stays_within_40_000_words():
    """Counted as ``wc -w`` does, with tables and code. The reference from docstrings has no limit."""
    pages = [page for page in DOCS.glob("*.md") if page.stem not in ("CHANGELOG", "CONTRIBUTING")]
    words = sum(len(text(page).split()) for page in pages)
    assert words <= 40_000, "Drop a repeated passage or a topic that few need; do not shorten sentences."


def test_no_command_could_fetch_the_other_raysim():
    """That name on PyPI belongs to another project. Only pyproject.toml may name extras so."""
    fetches = re.compile(r"""raysim\[|pip install ["']?raysim\b""")
    found = [
        name(file)
        for file in files(".md", ".py", ".yaml", ".ipynb", ".sh", ".js")
        if ROOT / "tests" not in file.parents and fetches.search(text(file))
    ]
    assert not found, ", ".join(found)
