"""Tuned studies, judged by exact optima, by copies of one method, and by labels that must not matter."""

import math
import signal
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from scipy import stats

import raysim as rs
from raysim._report.paired_statistics import paired_difference
from tests.jobs.study.tuned_study_file import TEXT
from tests.support.commands import call
from tests.tuning.parts import LR, is_about_trial, refused

pytestmark = pytest.mark.usefixtures("blank_figures")
FEW = {"trials": 3, "recheck": 0}


def arrays(shuffled=False):
    rng = np.random.default_rng(0)
    x = rng.standard_normal((600, 6)).astype(np.float32)
    y = (x[:, :3] + rng.standard_normal((600, 3))).argmax(1)
    return rs.data.Arrays(x[:400], y[:400], x[400:], rng.permutation(y[400:]) if shuffled else y[400:])


def small(lr=0.1, **changes):
    fields = {"data": arrays(), "partition": rs.partitions.Dirichlet(4, 0.5, min_examples=20), "rounds": 4}
    local = rs.Local(rs.optimizers.SGD(lr=lr), steps=3, batch_size=16)
    return rs.Simulation(**(fields | {"model": rs.models.Linear(), "local": local} | changes))


def chosen(study, path=LR):
    return study.table()[path].to_dict()


def clear(study):
    return study.differences().query("metric == 'loss'").set_index("variant")["clear"].to_dict()


# ---- the judges ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("start", [0.01, 100.0])
def test_on_a_quadratic_the_learning_rate_is_the_exact_optimum(start):
    data = rs.data.Quadratic(clients=2, dimension=4, examples=4, heterogeneity=0.0)
    local = rs.Local(rs.optimizers.SGD(lr=start), steps=1)
    experiment = rs.Simulation(
        data=data,
        partition=rs.partitions.ByGroup(),
        model=rs.models.Linear(bias=False),
        local=local,
        rounds=6,
    )
    study = rs.Study("q", {"GD": experiment}, seeds=1, tune={"recheck": 0}).run(None)
    tuned = study.tuning.variants["GD"].best()
    assert tuned.evaluation.validation == 0  # its test set is the objective itself
    loaded = data.load()
    curvature, directions = np.linalg.eigh(
        loaded.x_train.T.astype(float) @ loaded.x_train / len(loaded.x_train)
    )
    first = (
        next(
            tuned.replaced(seed=int(study.tuning.trials()["seed"].iloc[0])).initial_model(loaded).parameters()
        )
        .detach()
        .numpy()[0]
    )
    error = directions.T @ (first - loaded.optimum)
    rates = np.geomspace(0.1, 3, 2000)
    exact = rates[np.argmin([(curvature * error**2 * (1 - rate * curvature) ** 12).sum() for rate in rates])]
    resolution = 4 / 3  # the widest step between the round numbers that a search tries
    assert 1 / resolution <= chosen(study)["GD"] / exact <= resolution
    assert study.table()["edge"]["GD"] == ""


@pytest.mark.slow
def test_copies_that_start_far_off_tie_and_no_method_loses_to_its_special_case():
    variants = {"FedAvg": small(0.3), "low": small(0.003), "high": small(30.0)}
    variants["FedProx"] = small(0.3, rule=rs.rules.FedProx(mu=1.0))
    study = rs.Study("copies", variants, seeds=4, tune=True).run(None)
    assert study.table()["settled"].all()
    assert not clear(study)["low"]
    assert not clear(study)["high"]
    assert not clear(study)["FedProx"]
    rates = lambda label: study.tuning.variants[label].trials()
    assert set(rates("FedProx").query("`rule.mu` == 0")[LR]) & set(rates("FedAvg").nsmallest(5, "value")[LR])
    untuned = rs.Study("copies", variants, seeds=10).run(None)
    assert all(clear(untuned).values())


@pytest.mark.slow
def test_a_verdict_on_grids_holds_for_their_values_and_hides_no_certain_gap():
    over = lambda *rates: {"over": {LR: list(rates)}}
    tune = {
        "search": "random",
        "variants": {"a": over(0.25, 0.4), "b": over(0.3, 0.35), "c": over(0.02, 0.03)},
    }
    study = rs.Study("grids", dict.fromkeys("abc", small()), seeds=8, tune=tune).run(None)
    assert (study.differences().query("metric == 'loss'")["low"] > 0).all()
    assert clear(study) == {"b": True, "c": True}
    assert "near those tried" not in study.report().verdict


@pytest.mark.slow
def test_variants_without_a_common_seed_get_welchs_interval():
    rng = np.random.default_rng(0)
    a, b = rng.normal(0, 1, 5), rng.normal(0, 3, 8)
    found = paired_difference(dict(enumerate(a)), dict(enumerate(b, 100)))
    assert (found.low, found.high) == pytest.approx(
        stats.ttest_ind(a, b, equal_var=False).confidence_interval()
    )
    study = rs.Study("twins", {"a": small(), "b": small(seed=50)}, seeds=3).run(None)
    assert "not paired" in study.differences("text")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "options"),
    [
        ({"stop": [rs.Stop(target={"accuracy": 0.55}), rs.Stop(patience=1, metric="loss")]}, {}),
        ({}, {"target": {"accuracy": 0.55}}),
        ({}, {"tune": {"metric": "accuracy", "at": "best", "trials": 8, "recheck": 0}}),
    ],
)
def test_the_test_labels_change_no_choice(changes, options):
    def tuned(shuffled):
        experiment = small(data=arrays(shuffled), **changes)
        study = rs.Study("labels", {"a": experiment}, **{"tune": {"trials": 8, "recheck": 1}} | options).run(
            None
        )
        trials = study.tuning.trials()[[LR, "seed", "rounds_done", "value"]]
        return trials, study.variants["a"].replaced(data=rs.data.Digits()), study.table()["accuracy"]["a"]

    (trials, winner, accuracy), (same_trials, same_winner, shuffled_accuracy) = tuned(False), tuned(True)
    pd.testing.assert_frame_equal(trials, same_trials)
    assert winner == same_winner
    assert accuracy > shuffled_accuracy + 0.1


@pytest.mark.slow
def test_the_table_is_that_of_single_runs_on_new_seeds_and_all_examples():
    study = rs.Study("plain", {"a": small(seed=2)}, seeds=2, tune={"trials": 4, "seeds": 2}).run(None)
    assert set(study.tuning.trials()["seed"]) == {999_998, 999_999, 1_000_000, 1_000_001}
    singles = [small(chosen(study)["a"], seed=seed).run(None).metrics["loss"].iloc[-1] for seed in (2, 3)]
    assert study.table()["loss"]["a"] == np.mean(singles)
    assert "holds out 10 %" in study.report().text()


# ---- measures --------------------------------------------------------------------------------------------------------

DEVICES = rs.Devices(step_seconds=1.0, up=672.0)
NOISE = [rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(1.0), noise_multiplier=4.0)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("budget", "changes", "rounds", "as_at"),
    [
        ({"bits_up": 6 * 4 * 21 * 32}, {}, [6, 3], True),
        ({"sim_seconds": 20.5}, {"devices": DEVICES}, [5, 4], False),
        ({"rounds": 2}, {}, [2, 2], True),
    ],
)
def test_tuning_and_comparison_share_the_budget(budget, changes, rounds, as_at):
    variants = {
        "FedAvg": small(rounds=9, **changes),
        "SCAFFOLD": small(rounds=9, rule=rs.rules.Scaffold(), **changes),
    }
    options = {"tune": FEW | {"at": budget}} if as_at else {"tune": FEW, "budget": budget}
    study = rs.Study("equal", variants, **options).run(None)
    assert [runs[0]["round"].iloc[-1] for runs in study.runs.values()] == rounds
    assert [set(each.trials()["rounds_done"]) for each in study.tuning.variants.values()] == [
        {n} for n in rounds
    ]
    assert "Raise rounds" not in study.table("text")


def test_a_budget_that_is_not_spent_is_said():
    study = rs.Study("short", {"a": small()}, budget={"bits_up": 1e9}).run(None)
    assert 'The rounds of "a" end before that is spent' in study.table("text")


@pytest.mark.slow
def test_equal_privacy_and_its_column():
    private = small(rounds=40, uplink=NOISE, rule=rs.rules.Averaging(weighting="uniform"))
    study = rs.Study("private", {"a": private}, tune=FEW, budget={"epsilon": 3}).run(None)
    spent = study.runs["a"][0]["epsilon"].iloc[-1]
    assert 2 < spent <= 3
    assert study.tuning.table()["run_epsilon"].tolist() == pytest.approx([spent] * 3)
    assert "epsilon" in study.tuning.table("markdown")


@pytest.mark.slow
def test_a_target_is_tuned_by_its_cost_and_a_miss_is_said():
    study = rs.Study(
        "fast", {"a": small(0.01, rounds=12)}, seeds=1, target={"loss": 0.9}, tune={"recheck": 0}
    ).run(None)
    table = study.tuning.table()
    assert table["client_updates"].iloc[0] == table["client_updates"].min() < table["client_updates"].max()
    never = rs.Study("never", {"a": small()}, target={"loss": 0.01}, tune=FEW).run(None)
    assert '"a": No run reached validation loss' in never.table("text")


@pytest.mark.slow
def test_an_edge_that_remains_is_marked():
    study = rs.Study("edge", {"a": small(1e-4)}, tune={"trials": 5, "recheck": 0}).run(None)
    assert study.table()["edge"]["a"] == LR
    assert f"lr={chosen(study)['a']}† | 5 |" in study.table("markdown")
    assert rf"lr={chosen(study)['a']}$\dagger$" in study.table("latex")


@pytest.mark.slow
@pytest.mark.parametrize(("start", "trials"), [(1e-12, 4), (1e-5, 7)], ids=["all tie", "at the edge"])
def test_a_search_that_is_still_on_its_way_loses_to_nobody(start, trials):
    variants = {"near": small(0.3), "far": small(start)}
    study = rs.Study("way", variants, seeds=5, tune={"trials": trials}).run(None)
    assert not study.table()["settled"]["far"]
    assert study.differences().query("metric == 'loss'")["low"].item() > 0
    assert not clear(study)["far"]
    assert 'the trials of "far" are too few to rule out better settings' in study.table("text")


@pytest.mark.slow
def test_a_start_at_which_nothing_changes_is_left():
    study = rs.Study("flat", {"a": small(1e-12)}, seeds=1, tune=True).run(None)
    assert chosen(study)["a"] > 1e-3  # nine decades on; the best is further than 24 trials reach


@pytest.mark.slow
def test_a_winner_that_diverges_on_other_seeds_is_not_chosen():
    def train(model, loader, client, lr=0.1):
        """The larger the better, but from 0.5 on it diverges with every second seed."""
        first = next(model.parameters())
        is_unlucky = bool(first.flatten()[0] > 0) and lr > 0.5
        for parameter in model.parameters():
            parameter.data *= math.nan if is_unlucky else 1 / (1 + lr)

    wide = small(local=rs.Local(train=train), rounds=1, loss=rs.losses.CrossEntropy())
    unlucky = [
        bool(next(wide.replaced(seed=s).initial_model(arrays().load()).parameters())[0, 0] > 0)
        for s in range(30)
    ]
    first = next(s for s in range(27) if not unlucky[s] and unlucky[s + 1])
    study = rs.Study("luck", {"a": wide.replaced(seed=first + 3)}, tune={"trials": 5}).run(None)
    assert study.tuning.trials().query("seed == @first")["local.train.lr"].max() > 0.5
    assert study.tuning.table()["diverged"].sum() > 0
    assert chosen(study, "local.train.lr")["a"] <= 0.5


# ---- one job ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_it_resumes_and_grows_and_repeats_nothing(tmp_path):
    def run(*overrides, stop_after=None, folder=tmp_path / "s"):
        lines = []

        def tell(line):
            lines.extend([line] if is_about_trial(line) else [])
            if len(lines) == stop_after:
                signal.raise_signal(signal.SIGINT)

        return rs.Study.from_yaml(TEXT, list(overrides), "s").run(folder, tell=tell), lines

    numbers = lambda study: study.table().drop(columns="seconds")
    whole, lines = run(folder=None)
    assert (len(lines), lines[0].split()[0], "left" in lines[0]) == (16, "1/20", True)
    with pytest.raises(KeyboardInterrupt, match="run the study again"):
        run(stop_after=10)
    with refused("has 5 of its 8 runs"):
        rs.Study.from_yaml(TEXT, name="s").read(tmp_path / "s")
    resumed, lines = run()
    assert len(lines) == 3  # the stack with the tenth run was stored whole
    pd.testing.assert_frame_equal(numbers(resumed), numbers(whole))
    pd.testing.assert_frame_equal(
        numbers(rs.Study.from_yaml(TEXT, name="s").read(tmp_path / "s")), numbers(whole)
    )
    assert run("study.seeds=3")[1] == []
    more = ["study.variants.FedProx={rule: FedProx}"]
    assert {line.split()[1] for line in run(*more)[1]} == {"FedProx,"}
    longer, lines = run("study.tune.trials=11")
    assert not any("lr=0.05, seed 999998" in line for line in lines)
    pd.testing.assert_frame_equal(numbers(longer), numbers(run("study.tune.trials=11", folder=None)[0]))
    assert chosen(longer) != chosen(whole)
    assert (tmp_path / "s" / "FedAvg.2-0").exists()
    pd.testing.assert_frame_equal(numbers(run()[0]), numbers(whole))


@pytest.mark.slow
def test_the_command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("s.yaml").write_text(TEXT.replace("{trials: 5, recheck: 1}", "true"))
    changes = [
        "study.tune.trials=2",
        "study.tune.recheck=0",
        "study.tune.over.local.steps=[1,3]",
        "--seeds",
        "1",
    ]
    assert call("compare", "s.yaml", *changes) == 0
    printed = capsys.readouterr().out
    assert all(word in printed for word in ("chosen values", "server.lr=", "steps=", "s-tuning.png"))
    assert call("compare", "s.yaml", *changes, "--ended") == 0
    assert call("plot", "runs/s/tuning") == 2
    assert call("plot", "runs/s/tuning/FedAvg") == 0


@pytest.mark.slow
def test_conditions_are_tuned_one_by_one_and_fields_can_stay():
    overrides = [
        "study.conditions={short: {}, long: {local.steps: 8}}",
        "study.variants={FedAvg: {}, fixed: {over: {local.optimizer.lr: null}}, FedProx: {rule: FedProx}}",
        "study.tune={trials: 2, recheck: 0, over: [local.optimizer.lr]}",
    ]
    study = rs.Study.from_yaml(TEXT, overrides, "s", seeds=1).run(None)
    assert study.table()["trials"].tolist() == [2, 1, 2] * 2
    assert "rule.mu" not in study.table()
    assert study.variants["fixed, long"].local.optimizer.lr == 0.05
    assert "FedProx, long" in study.report().text()


@pytest.mark.slow
def test_variants_that_the_user_replaces_are_the_ones_that_are_tuned():
    study = rs.Study("edit", {"a": small(), "b": small()}, tune=FEW)
    study.variants = {"b": small(rounds=1)}
    assert set(study.run(None).tuning.trials()["rounds_done"]) == {1}
    assert list(study.runs) == ["b"]


@pytest.mark.parametrize(
    ("override", "said"),
    [
        ("study.tune={trails: 3}", "study.tune.* has no field 'trails'"),
        ("study.tune=16", "tune must be"),
        ("study.tune.over={rule.mu: [1, 2]}", "Variant 'FedAvg'.*mu"),
        ("study.tune.variants={Nobody: {over: [rounds]}}", "Known: FedAvg, FedAdam"),
        ("study.tune.metric=unseen_loss", "measured on test examples alone"),
        ("study.budget={bits: 5}", "one cost with its limit"),
        ("study.budget={epsilon: 2}", "Variant 'FedAvg'.*GaussianMechanism"),
        ("study.variants.FedAvg={over: 3}", "over must be spaces by dotted path"),
        ("study={variants: {a: {over: [local.optimizer.lr]}}}", "Add tune: true"),
        ("study={variants: {a: {}}, budget: {rounds: 2}, tune: {at: {rounds: 3}}}", "leave at out"),
    ],
)
def test_mistakes(override, said):
    with refused(said):
        rs.Study.from_yaml(TEXT, [override], "s")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tune", "stop", "is_needed"),
    [
        ({}, (), False),
        ({"metric": "accuracy"}, (rs.Stop(patience=9),), False),
        ({"metric": "drift"}, (), True),
        ({"columns": ["drift"]}, (), True),
        ({}, (rs.Stop(target={"drift": 1e-12}),), True),
    ],
)
def test_tuning_runs_probes_only_if_it_reads_them(tune, stop, is_needed):
    probed = small(probes=(rs.probes.Drift(),), stop=stop)
    study = rs.Study("probed", {"a": probed}, tune=FEW | tune).run(None)
    assert ("drift" in study.tuning.variants["a"].curves()) == is_needed
    assert "drift" in study.runs["a"][0]


@pytest.mark.slow
def test_a_short_search_says_that_its_trials_are_too_few_and_keeps_the_seeds(tmp_path):
    variants = {"slow": small(1e-4), "fast": small(0.1, rule=rs.rules.Scaffold())}
    tune = {"trials": 3, "recheck": 0, "over": ["local.optimizer.lr"]}
    assert rs.Study("s", variants, tune=tune).seeds == 15
    verdict = rs.Study("s", variants, 2, tune=tune).run(tmp_path).report().verdict
    assert verdict.endswith('undecided, since the trials of "slow" are too few to rule out better settings.')
    assert rs.Study("s", variants, tune=tune).read(tmp_path).seeds == 2
