"""A list of parts may be given as a tuple, also beside a dotted path, and ``...`` adds to a list."""

import pytest

import raysim as rs
from raysim._experiment.config.dotted_paths import merge_changes
from tests.support.experiments import digits


def test_a_tuple_of_parts_is_a_list_and_not_one_entry():
    uplink = (rs.privacy.Clip(1.0), rs.compressors.TopK(0.1))
    changed = digits().replaced({"uplink": uplink, "local.optimizer.lr": 0.5})
    assert (changed.uplink, changed.local.optimizer.lr) == (uplink, 0.5)
    assert changed.replaced({"uplink": ()}).uplink == ()


def test_the_dots_stand_for_the_entries_so_far():
    clip = rs.privacy.Clip(1.0)
    sign = rs.compressors.Sign()
    attack = rs.attacks.SignFlip(hostile=0.25)
    base = digits().replaced(uplink=[..., clip])
    assert base.replaced(uplink=(attack, ..., sign)).uplink == (attack, clip, sign)
    assert base.replaced({"uplink": ["...", "Sign"]}).uplink == (clip, sign)
    assert rs.Simulation.from_yaml(base.to_yaml(), ["uplink=[..., Sign]"]).uplink == (clip, sign)
    wide = base.replaced(model=rs.models.MLP(hidden=(8,)))
    assert wide.replaced(model={"hidden": [..., 4]}).model.hidden == (8, 4)


@pytest.mark.parametrize(("tree", "old"), [({}, []), ({"uplink": None}, []), ({"uplink": "Clip"}, ["Clip"])])
def test_a_list_may_be_unwritten_or_a_single_entry(tree, old):
    assert merge_changes(tree, {"uplink": ["...", "Sign"]}) == {"uplink": [*old, "Sign"]}


@pytest.mark.parametrize("value", [["...", "NA"], ["..."], (..., 0)])
def test_dots_that_are_data_stay(value):
    assert merge_changes({"missing_words": ["?"]}, {"missing_words": value}) == {"missing_words": value}


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"uplink": ["...", "Sign", "..."]}, "more than once"),
        ({"model.hidden": ["...", 4]}, "model.hidden is not set"),
        ({"rounds": ["...", 4]}, "rounds is 3"),
    ],
)
def test_dots_without_a_meaning_are_refused(changes, said):
    with pytest.raises(rs.ConfigError, match=said):
        merge_changes({"model": "MLP", "rounds": 3}, changes)
