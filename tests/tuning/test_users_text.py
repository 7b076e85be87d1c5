"""Names that read as formulas, and letters beyond ASCII, in figures of sweeps and studies."""

import pytest
import torch

import raysim as rs
from raysim.tuning import sweep
from tests.tuning.fakes import sweep_of
from tests.tuning.parts import LR, tiny

ODD = ["price $_$", "λ = 1", "_hidden", r"a\b$x^$", "50 % & more"]


def texts(figure):
    """Everything that is written in a figure, once it is drawn."""
    import matplotlib.text

    figure.canvas.draw()
    return " ".join(text.get_text() for text in figure.findobj(matplotlib.text.Text))


def test_a_sweep_of_that_name_is_run_and_drawn(tmp_path):
    name = "price $_$, λ = 1 & $x^$"
    found = sweep(tiny(name=name, rounds=1), {LR: [0.1, 0.2]}, folder=tmp_path / "s")
    assert (tmp_path / "s" / "sweep.png").stat().st_size
    assert name not in texts(found.figure())  # a folder's name is no title


def network(label=""):
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))


@pytest.mark.slow
def test_values_of_a_sweep_that_are_such_words():
    rows_of = lambda each: [{"round": 1, "loss": each.local.optimizer.lr}]
    found = sweep_of(rows_of, {"model.label": ODD, LR: [0.1, 0.2]}, tiny(model=network))
    for parallel in (False, True):
        assert "λ = 1" in texts(found.figure(parallel))


def test_a_value_in_a_legend_is_no_formula():
    rows_of = lambda each: [{"round": 1, "loss": each.local.optimizer.lr}]
    over = {"model.label": ["$x$"], LR: {"uniform": [0.1, 0.2]}}
    assert r"= \$x\$" in texts(sweep_of(rows_of, over, tiny(model=network), samples=2).figure())


@pytest.mark.slow
@pytest.mark.parametrize("conditions", [None, {name: {"rounds": 1 + i} for i, name in enumerate(ODD[:3])}])
def test_variants_and_conditions_of_such_names(conditions):
    variants = {name: tiny(rounds=1).replaced({"local.steps": 1 + i}) for i, name in enumerate(ODD[:3])}
    assert "λ = 1" in texts(rs.Study("odd $_$", variants, seeds=1, conditions=conditions).run(None).figure())
