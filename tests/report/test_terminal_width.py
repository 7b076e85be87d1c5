"""Tables fit the terminal without breaking a word or a number, and a live display erases nothing."""

import io
import logging
import re
import sys

import pytest
from hypothesis import given, settings, strategies as st
from rich.cells import cell_len
from rich.console import Console

from raysim._report.formatted_table import WrittenTable
from raysim._report.output_above_progress import redirect_output_above_display

WORDS = st.lists(
    st.sampled_from(["FedAvg", "uplink", "local.optimizer.lr=0.1,", "日本語", "(+1.2,"]),
    min_size=1,
    max_size=5,
)
NUMBERS = st.sampled_from(
    ["0.151 ± 0.001", "-5.77 MB", "91.2 ± 0.4 %", "-0.0412 (-0.0533, -0.0291), undecided"]
)


@pytest.mark.slow
@settings(max_examples=15, derandomize=True, deadline=None, database=None)
@given(
    st.lists(st.tuples(WORDS.map(" ".join), NUMBERS), min_size=1, max_size=8),
    WORDS.map(" ".join),
    st.booleans(),
)
def test_a_table_fits_80_columns_with_all_its_words(columns, key, are_numbers):
    headings, cells = zip(*columns, strict=True)
    table = WrittenTable("title", ("variant", *headings), ((key, *cells),), numbers=are_numbers)
    console = Console(file=io.StringIO(), width=80)
    console.print(table)
    for text in (table.text(), console.file.getvalue()):
        assert max(map(cell_len, text.splitlines())) <= 80
        assert set(" ".join((key, *headings, *cells)).split()) <= set(text.split())
        assert all(number in text for number in re.findall(r"\S+ ± \S+|\S+ MB", " ".join(cells)))


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_prints_and_log_records_go_above_a_display_and_get_their_streams_back(monkeypatch):
    terminal, shown, file = Terminal(), io.StringIO(), io.StringIO()
    monkeypatch.setattr(sys, "stdout", terminal)
    monkeypatch.setattr(sys, "stderr", file)
    logger = logging.getLogger("above a display")
    monkeypatch.setattr(logger, "handlers", [logging.StreamHandler(terminal)])
    with redirect_output_above_display(Console(file=shown, width=10)):
        logger.addHandler(logging.StreamHandler(sys.stdout))
        logger.warning("a record that is [/wider] than the terminal")
        print("redirected", file=sys.stderr)
        print("begun", end="", flush=True)
    assert shown.getvalue() == "a record that is [/wider] than the terminal\n" * 2
    assert (terminal.getvalue(), file.getvalue()) == ("begun", "redirected\n")
    assert [sys.stdout, *(handler.stream for handler in logger.handlers)] == [terminal] * 3
