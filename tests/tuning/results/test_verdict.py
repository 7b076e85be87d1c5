"""A sweep reports ties, a best value at an edge, and configurations that its seeds cannot tell from the best."""

import pytest

from tests.tuning.fakes import sweep_of


def swept(losses):
    """A sweep of 2, 8 and 4 local steps with these final losses, by configuration and seed."""
    steps = [2, 8, 4]
    rows_of = lambda each: [{"round": 3, "loss": losses[steps.index(each.local.steps)][each.seed]}]
    return sweep_of(rows_of, {"local.steps": steps}, seeds=len(losses[0]))


def test_a_tie_is_one_everywhere():
    found = swept([[1.0], [2.0], [1.0]])
    assert list(found.table()["tied"]) == [True, True, False]
    [note] = found.notes()
    assert "A tie: the test loss is the same for steps=2; steps=4." in note
    assert note in found.printed().text()
    assert note in found.best_yaml()
    assert any("tied for best" in text.get_text() for text in found.figure().legends[0].get_texts())
    with pytest.warns(UserWarning, match="A tie"):
        assert found.best().local.steps == 2


@pytest.mark.parametrize(("best", "edge"), [(0, True), (1, True), (2, False)])
def test_an_edge_is_the_smallest_or_largest_value(best, edge):
    found = swept([[1.0 + (trial != best)] for trial in range(3)])
    assert found.table()["edge"][0] == "local.steps" * edge
    assert ("is at the edge" in found.best_yaml()) == edge


def test_only_numbers_have_edges():
    over = {"local.clip_norm": [1.0, 2.0, None], "local.shuffle": [True, False]}
    rank = lambda each: (each.local.clip_norm or 3.0) - each.local.shuffle / 2
    rising = sweep_of(lambda each: [{"round": 3, "loss": rank(each)}], over)
    assert rising.table()["edge"][0] == "local.clip_norm"
    assert sweep_of(lambda each: [{"round": 3, "loss": 9 - rank(each)}], over).notes() == ()


def test_what_the_seeds_cannot_tell_from_the_best():
    [note] = swept([[1.1, 2.11, 3.1], [0.5, 4.0, 3.0], [1.0, 2.0, 3.0]]).notes()
    assert "not significantly better than steps=8 (" in note
