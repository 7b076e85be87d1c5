"""Tables have the same cells in every format, with its special characters escaped."""

import io
from xml.etree import ElementTree

import pandas as pd
import pytest

from raysim._core.plugin import ConfigError
from raysim._report.formatted_table import WrittenTable, csv, render_tables

TABLE = WrittenTable(
    "tiny: 50 % & more",
    ("variant", "R² <1>"),
    (("a_b|c*", "-0.5 ± 0.1"), ("top-1", "3.2e-05"), ("none", "–")),
    frozenset({(0, 1)}),
)


def test_markdown_keeps_cells_apart_and_marks_the_best():
    assert TABLE.markdown().splitlines() == [
        "tiny: 50 % & more",
        "",
        r"| variant | R² \<1> |",
        "| --- | ---: |",
        r"| a_b\|c\* | **-0.5 ± 0.1** |",
        "| top-1 | 3.2e-05 |",
        "| none | – |",
    ]


def test_latex_sets_signs_and_powers_and_leaves_names_alone():
    assert TABLE.latex().splitlines() == [
        "% tiny: 50 % & more",
        r"\begin{tabular}{lr}",
        r"\toprule",
        r"variant & R² $<$1$>$ \\",
        r"\midrule",
        r"a\_b\textbar{}c* & \textbf{$-$0.5 $\pm$ 0.1} \\",
        r"top-1 & 3.2$\cdot 10^{-5}$ \\",
        r"none & -- \\",
        r"\bottomrule",
        r"\end{tabular}",
    ]


def test_html_reads_back_as_the_cells():
    root = ElementTree.fromstring(TABLE.html())
    assert root.findtext("caption") == TABLE.title
    assert tuple("".join(head.itertext()) for head in root.iter("th")) == TABLE.columns
    rows = [tuple("".join(cell.itertext()) for cell in row) for row in root.find("tbody")]
    assert tuple(rows) == TABLE.rows
    assert [bold.text for bold in root.iter("b")] == ["-0.5 ± 0.1"]


def test_text_has_a_line_for_each_row_however_long():
    long = WrittenTable("t", ("run", "loss"), (("x" * 300, "1"),))
    assert "x" * 300 in long.text()
    assert repr(TABLE) == TABLE.text()
    assert "\x1b" not in TABLE.text()


def test_tables_follow_each_other_and_other_formats_are_refused():
    assert render_tables([TABLE, TABLE], "latex").count(r"\toprule") == 2
    with pytest.raises(ConfigError, match=r"text, markdown, latex, html, got 'excel'"):
        render_tables([TABLE], "excel")


def test_text_that_a_spreadsheet_would_compute_is_marked():
    names = ["=1+1", "-2+3", "+cmd", "@SUM(A1)", "\t=1", "＝1", "-1", "a=b", 'x "y", z', "two\nlines", "año"]
    table = pd.DataFrame({"name": names, "=loss": range(len(names)), "lr": -0.5})
    found = pd.read_csv(io.StringIO(csv(table)), dtype={"name": str})
    assert list(found.columns) == ["name", "'=loss", "lr"]
    marked = [f"'{name}" for name in names[:6]]
    assert list(found["name"]) == marked + names[6:]
    assert set(found["lr"]) == {-0.5}


def test_a_table_of_plain_names_is_as_pandas_writes_it():
    table = pd.DataFrame({"name": pd.Series(["a", None], dtype="string"), "n": [1, 2]})
    assert csv(table) == table.to_csv(index=False)
