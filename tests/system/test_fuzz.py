"""Mutated files: each is accepted or explained, soon. More of them: python -m tests.support.fuzz 20000 SEED."""

import contextlib

import pytest
from hypothesis import given, settings, strategies as st

import raysim as rs
from raysim._experiment.config.yaml_text import LOADERS, read_yaml, write_yaml
from tests.support import fuzz

FILES = 200


@pytest.mark.slow
def test_mutated_files_are_accepted_or_explained():
    counts, faults = fuzz.run(FILES, seed=12)
    assert not faults, "\n".join(faults)
    assert counts["refused"] > FILES / 3  # the mutations do harm
    assert counts["accepted"] > FILES / 20  # and what is sound is still taken


def test_a_case_that_raises_or_hangs_is_a_fault(monkeypatch):
    def fail(*_):
        raise KeyError("x")

    def hang(*_):
        while True:
            pass

    monkeypatch.setattr(fuzz, "build", fail)
    assert fuzz.outcome(0, 0)[0] == "raw"
    monkeypatch.setattr(fuzz, "build", hang)
    monkeypatch.setattr(fuzz, "SECONDS", 0.1)
    assert fuzz.outcome(0, 0)[0] == "slow"


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(st.text(alphabet=st.sampled_from(list("ab12 :-[]{},&*!|>'\"\n\t#%@`?.<=~e_\\x0\0")), max_size=40))
def test_any_text_is_read_or_refused_in_words(text):
    for loader in LOADERS:
        with contextlib.suppress(rs.ConfigError):
            read_yaml(text, "The text", loader)


_SCALARS = (
    st.none()
    | st.booleans()
    | st.integers(-(2**80), 2**80)
    | st.floats(allow_nan=False)
    | st.text(max_size=8)
)
_TREES = st.recursive(
    _SCALARS,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=5), inner, max_size=4),
    max_leaves=15,
)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(_TREES)
def test_what_is_written_as_yaml_is_read_as_it_was(tree):
    text = write_yaml(tree)
    for loader in LOADERS:
        assert read_yaml(text, "The text", loader) == tree
