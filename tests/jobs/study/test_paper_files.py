"""A paper's files, judged by pdfLaTeX and pandas."""

import html
import io
import itertools
import re
import shutil
import string
import subprocess

import pandas as pd
import pytest
from markdown_it import MarkdownIt

import raysim as rs
from raysim._experiment.config.yaml_text import read_yaml
from raysim._report import learning_curves, math_labels
from raysim._report.formatted_table import WrittenTable
from raysim._report.notebook_figure import Figure
from tests.jobs.study.small import EXPERIMENT

needs_latex = pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdfLaTeX")
TEXT = (
    EXPERIMENT
    + r"""
study:
  seeds: 2
  variants: {"=a_1 & co": , 'ours, $\lambda_{\max}$': {rule: {name: FedProx, mu: 0.1}}}
  conditions: {skew: {α = 1: {partition.alpha: 1.0}}, seed: {5 %: {cohort: 2}, "[all]": }}
  tune: {trials: 2, recheck: 0}
  plot: {metric: accuracy, against: round}
  ablations: {of: 'ours, $\lambda_{\max}$', variants: {'$\mu = 0$': {rule.mu: 0}}}
  sensitivity: {of: "=a_1 & co", over: {local.batch_size: [null]}}
"""
)
FORMULAS = [
    r"$\beta=0$",
    r"top-$k$ with $\eta_{\text{g}} = 10^{-3}$",
    r"$\|x\|^2 < \frac{1}{2}$",
    r"$\hat{g}$",
]
TEXTS = [
    "λ = 0",
    "$α \\le 1$",
    "β₂ ≈ 10⁻³",
    "$5 or $10",
    "[1]",
    "*",
    "a_b^c~d#e%&",
    "año",
    "$a_b_c$",
    "${$",
    "$}{$",
    "$a&b$",
]
COMMANDS = [
    r"\input{other}", r"$\input{other}$", r"$^^5cinput{other}$", r"$\csname input\endcsname{other}$", r"$x%$",
    r"$\text{\input{other}}$", "a\n\\input{other}", "a\r\\input{other}", r"$\\input{other}$", r"$$\input{other}$$",
]  # fmt: skip


def compile_latex(folder, name):
    command = ["pdflatex", "-interaction=nonstopmode", "-halt-on-error", "-no-shell-escape", name]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, errors="replace", check=False)
    assert done.returncode == 0, done.stdout[-1500:]
    return done.stdout


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    study = rs.Study.from_yaml(TEXT, name="my_paper").run(None)
    folder = tmp_path_factory.mktemp("paper") / "new"
    study.write(folder)
    return study, folder


@pytest.mark.external
@pytest.mark.slow
@needs_latex
def test_all_files_compile(written):
    log = compile_latex(written[1], "experiments").replace("\n", "")
    for name in (
        "table.tex",
        "settings.tex",
        "accuracy-round.pdf",
        "ablations.pdf",
        "sensitivity.pdf",
        "tuning.pdf",
    ):
        assert name in log
    assert r"skew & \multicolumn{2}{c}{$\alpha$ = 1}" in (written[1] / "table.tex").read_text()
    assert b"/Type3" not in (written[1] / "ablations.pdf").read_bytes()


@pytest.mark.slow
def test_curves_table_and_protocol_have_the_runs_numbers(written):
    study, folder = written
    curves = pd.read_csv(folder / "curves.csv")
    assert list(curves)[:7] == ["role", "variant", "condition", "skew", "seed (axis)", "seed", "round"]
    assert curves["variant"][0] == "'=a_1 & co"
    finals = curves[curves["round"] == 3].groupby(["role", "variant", "condition"])["accuracy"]
    assert list(finals.size()) == [2] * 8
    for (role, *_), values in finals:
        name = {"method": "table", "ablation": "table-ablations", "sensitivity": "table-sensitivity"}[role]
        assert f"{100 * values.mean():.1f} ± {100 * values.std():.1f}" in (folder / f"{name}.md").read_text()
    protocol = (folder / "protocol.md").read_text()
    for words in (
        "2 or 4 of the clients",
        "3 rounds",
        "2 trials",
        f"{len(study.tuning.runs)} runs",
        "2 seeds",
    ):
        assert words in protocol


@pytest.mark.slow
def test_only_its_own_files_are_replaced(tmp_path):
    study = rs.Study("s", {"a": rs.Simulation.from_yaml(EXPERIMENT)}).run(None)
    assert study.write(tmp_path) == study.write(tmp_path)
    assert "| variant | test loss | test accuracy, % | uplink, kB |" in (tmp_path / "table.md").read_text()
    (tmp_path / "table.tex").write_text("mine")
    (tmp_path / "curves.csv").unlink()
    with pytest.raises(rs.ConfigError, match="did not write it"):
        study.write(tmp_path)
    assert (tmp_path / "table.tex").read_text() == "mine"
    assert not (tmp_path / "curves.csv").exists()


@pytest.mark.external
@pytest.mark.slow
@needs_latex
def test_labels_compile_and_none_reads_a_file(tmp_path):
    def log_of(body):
        head = r"\documentclass{article}\usepackage{amsmath,amssymb,booktabs}\begin{document}"
        (tmp_path / "main.tex").write_text(f"{head}\n{body}\n\\end{{document}}", encoding="utf-8")
        return compile_latex(tmp_path, "main")

    (tmp_path / "other.tex").write_text(r"\typeout{WAS READ}")
    assert "WAS READ" in log_of(COMMANDS[2])
    labels = [
        *FORMULAS,
        *TEXTS,
        *COMMANDS,
        "".join(math_labels._SYMBOLS),
        *(rf"$\{c}{{a}}{{b}}$" for c in math_labels.COMMANDS),
    ]
    tables = [
        WrittenTable(x, (x, x), ((x, x),) * 2, frozenset({(0, 1)}), notes=(x,), groups=((x, x),))
        for x in labels
    ]
    assert "WAS READ" not in log_of("\n\n".join(table.latex() for table in tables))
    assert [math_labels.to_latex(label) for label in FORMULAS] == FORMULAS


def test_figures_and_markdown_take_the_same_labels():
    figure = Figure()
    for label in (*FORMULAS, *TEXTS, *COMMANDS):
        figure.text(0, 0, learning_curves.escape_label_keeping_math(label))
    figure.savefig(io.BytesIO(), format="svg")
    assert list(map(learning_curves.escape_label_keeping_math, FORMULAS)) == FORMULAS
    assert math_labels.to_markdown(r"a|b $|\beta|<1$") == r"a\|b $\vert \beta\vert \lt 1$"


SIGNS = ["".join(pair) for pair in itertools.product(string.punctuation, repeat=2)]


@pytest.mark.external
@pytest.mark.slow
@needs_latex
def test_the_pdf_has_the_glyphs_that_were_written(tmp_path):
    """A PDF lists the names of its glyphs. Pairs of signs would add ligatures, such as a dash for two hyphens."""
    from fontTools.agl import toUnicode

    head = r"\pdfobjcompresslevel=0\documentclass{article}\pagestyle{empty}\begin{document}"
    body = "\n\n".join(
        math_labels.to_latex(label) for label in SIGNS if "$" not in label
    )  # $ may be a bitmap
    (tmp_path / "main.tex").write_text(f"{head}\n{body}\n\\end{{document}}")
    compile_latex(tmp_path, "main")
    names = "".join(re.findall(r"/CharSet \((.*?)\)", (tmp_path / "main.pdf").read_text("latin-1")))
    glyphs = "".join(map(toUnicode, names.split("/"))).translate(str.maketrans("\u2019\u02c6\u02dc", "'^~"))
    assert set(glyphs) == set(string.punctuation) - set("$_")  # the underscore is drawn as a line
    assert math_labels.to_latex('"$x$" beats "b"') == "``$x$'' beats ``b''"


def test_markdown_shows_every_sign_as_it_was_written():
    reader = MarkdownIt().enable("strikethrough")
    for label in ["&amp;", "&#35;", "a_b", *(f"{pair}a{pair[::-1]}" for pair in SIGNS if "$" not in pair)]:
        assert html.unescape(reader.renderInline(math_labels.to_markdown(label))) == label


def test_a_formula_in_double_quotes_is_restored_or_refused():
    for command in filter(str.isalpha, math_labels.COMMANDS):
        formula = rf"ours, $\{command} x$"
        if command[0] in "abefnrtvLP":
            assert math_labels.to_single_line(read_yaml(f'"{formula}"')) == formula
        else:
            with pytest.raises(rs.ConfigError, match="in single quotes"):
                read_yaml(f'"{formula}"')
    assert (
        math_labels.to_latex("$\beta$") == learning_curves.escape_label_keeping_math("$\beta$") == r"$\beta$"
    )
    assert math_labels.to_single_line("$5\nor $6, a\tau") == "$5 or $6, a au"
