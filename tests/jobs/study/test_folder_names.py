"""Any two labels get folders of their own, and keep them."""

import unicodedata

import pytest
from hypothesis import given, settings, strategies as st

import raysim as rs
from raysim._jobs.study.folder_names import assign_folders, folder_names_by_label, is_folder_name
from tests.jobs.study.small import EXPERIMENT

LABELS = st.lists(st.text("aA*é/. e\u0301_-", min_size=1, max_size=3), max_size=8, unique=True)


def on_any_disk(names):
    return {unicodedata.normalize("NFD", name).lower() for name in names}


@settings(max_examples=60)
@given(LABELS, LABELS)
def test_names_are_distinct_and_stay(before, now):
    first = folder_names_by_label(before)
    assert first == folder_names_by_label(before[::-1])
    second = assign_folders(now, {name: label for label, name in first.items()}, lambda *_: None)
    assert all(second[label] == first[label] for label in set(before) & set(now))
    assert len(on_any_disk((first | second).values())) == len({*before, *now})
    assert all(is_folder_name(name) and "/" not in name and name[0] != "." for name in second.values())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*too few examples to hold one out")
def test_labels_that_differ_in_signs_have_their_own_results(tmp_path):
    base = rs.Simulation.from_yaml(EXPERIMENT)
    variants = {
        label: base.replaced(cohort=i) for i, label in enumerate(["ours*", "ours", "Ours", "ours†"], 1)
    }
    over = {"local.optimizer.lr": [0.1]}
    study = rs.Study("s", variants, seeds=1, tune={"search": "random", "over": over}).run(tmp_path / "s")
    alone = {label: each.replaced({"local.optimizer.lr": 0.1}).run(None) for label, each in variants.items()}
    assert study.table()["loss"].to_dict() == {k: each.metrics["loss"].iloc[-1] for k, each in alone.items()}
    assert list(rs.tuning.VariantSweep.read(tmp_path / "s/tuning").variants) == list(variants)
