"""The doctor names an experiment's form, and what keeps it from the compiled loops."""

import pytest
from torch import nn

import raysim as rs
from raysim._tools.cli import main
from raysim._tools.doctor import explain_backend, machine
from tests.support.experiments import digits

SGD = rs.optimizers.SGD(0.1)


def experiment(layer, steps=20, **changes):
    model = lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 9), layer(), nn.Linear(9, 10))
    return digits(**{"model": model, "local": rs.Local(SGD, steps=steps, batch_size=8)} | changes)


SAID = {
    "with the backend 'fused'": experiment(nn.GELU),
    "'loop', not 'fused': layer '2' (Softplus) calls softplus": experiment(nn.Softplus),
    "'inplace', not 'fused': a round is too short": experiment(nn.ReLU),
    "no formula for Armijo": experiment(nn.GELU, local=rs.Local(rs.optimizers.Armijo(lr=1.0), steps=9)),
    "has the gradient of this loss": experiment(nn.ReLU, loss=rs.losses.Focal()),
    "will time the backends loop, stacked": experiment(nn.GELU, execution=rs.Execution(form="fastest")),
    "'fused' can train this network too": experiment(nn.GELU, execution=rs.Execution(form="loop")),
}


@pytest.mark.slow
@pytest.mark.parametrize("words", SAID)
def test_the_form_and_the_reason(words):
    (finding,) = explain_backend.examine(SAID[words], here=True)
    assert finding.level == "ok"
    assert words in f"{finding.what} {finding.advice}"


def test_what_a_run_would_warn_of_is_a_finding():
    def hooked():
        layer = nn.Linear(9, 9)
        layer.weight.register_hook(lambda gradient: gradient.clamp(-1, 1))
        return layer

    found = explain_backend.examine(
        experiment(hooked, execution=rs.Execution()).replaced(cohort=30), here=True
    )
    assert "'2.weight' has a hook on its gradient" in found[0].what
    assert [finding.level for finding in found] == ["ok", "warning"]


def test_missing_data_is_a_problem_only_where_the_experiment_runs(tmp_path):
    sim = digits(data=rs.data.Npz(tmp_path / "missing.npz"))
    assert [finding.level for finding in explain_backend.examine(sim, here=True)] == ["problem"]
    assert explain_backend.examine(sim, here=False) == []


def test_the_command_needs_no_cluster(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(machine, "CHECKS", [])
    monkeypatch.setattr(machine, "ray_runs", lambda: explain_backend.Diagnosis("ok", "ray", "starts"))
    (tmp_path / "sim.yaml").write_text(digits().to_yaml())
    with pytest.raises(SystemExit, match="0"):
        main(["doctor", "--experiment", str(tmp_path / "sim.yaml")])
    assert "clients train with the backend 'inplace'" in capsys.readouterr().out
