"""Ray Tune's own spaces, searchers and schedulers in a sweep, and a sweep in Optuna."""

import numpy as np
import pytest
from ray import tune
from ray.tune import schedulers
from ray.tune.search import ConcurrencyLimiter, Searcher

import raysim as rs
from raysim.tuning import Sweep, sweep
from tests.support.experiments import as_swept
from tests.tuning.parts import LR, defined, refused, tiny
from tests.tuning.ray_tune.trials import points_after_storing

pytestmark = pytest.mark.usefixtures("blank_figures")

RATES = [0.001, 0.003, 0.01, 0.03, 0.1, 0.3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "space"),
    [
        (LR, tune.loguniform(1e-3, 1)),
        (LR, tune.uniform(0.1, 0.2)),
        (LR, tune.quniform(0.1, 0.5, 0.1)),
        (LR, tune.qloguniform(0.01, 1, 0.01)),
        (LR, tune.randint(1, 4)),
        ("local.steps", tune.lograndint(1, 9)),
        ("local.batch_size", tune.qrandint(8, 32, 8)),
        ("local.batch_size", tune.choice([8, None, 16])),
    ],
)
def test_a_space_has_the_values_that_tune_draws(path, space):
    rng = np.random.RandomState(0)
    theirs = [space.sample(random_state=rng) for _ in range(2000)]
    definition = defined({path: space}, samples=100)
    ours = [point[path] for point in definition.initial_points]
    if len(set(theirs)) < 10:
        assert {v and round(v, 9) for v in ours} == {v and round(v, 9) for v in theirs}
    else:
        draws = [definition.spaces[path].draw(u) for u in np.linspace(0, 0.999, 400)]
        assert np.quantile(draws, [0.2, 0.5, 0.8]) == pytest.approx(
            np.quantile(theirs, [0.2, 0.5, 0.8]), rel=0.2, abs=0.01
        )
    assert points_after_storing(definition) == definition.initial_points


def test_nested_spaces_and_those_without_a_range():
    nested = {"local": {"optimizer": {"lr": tune.loguniform(0.01, 1)}, "steps": tune.grid_search([1, 2])}}
    assert len(defined(nested, samples=3).initial_points) == 6
    for space in (tune.randn(), tune.sample_from(lambda _: 1)):
        with refused("without a range"):
            defined({LR: space})


def test_objects_bring_their_metric_and_pbt_its_settings():
    asha = schedulers.ASHAScheduler(metric="accuracy", mode="max")
    assert defined({LR: RATES}, scheduler=asha).block.metric == "accuracy"
    with refused("sweep.metric is 'loss', but AsyncHyperBandScheduler has 'accuracy'"):
        defined({LR: RATES}, scheduler=asha, metric="loss")
    pbt = schedulers.PopulationBasedTraining(
        "training_iteration", perturbation_interval=2, hyperparam_mutations={LR: RATES}, quantile_fraction=0.5
    )
    written = {"name": "pbt", "every": 2, "share": 0.5, "resample": 0.25, "factors": [0.8, 1.2]}
    assert defined({LR: RATES}, scheduler=pbt).scheduler == defined({LR: RATES}, scheduler=written).scheduler


@pytest.mark.slow
def test_a_scheduler_stops_trials_and_the_table_is_true(ray_session, tmp_path):
    scheduler = schedulers.ASHAScheduler(
        metric="loss", mode="min", max_t=9, grace_period=3, reduction_factor=3
    )
    experiment = tiny(rounds=9)
    found = sweep(
        experiment,
        {LR: tune.grid_search(RATES)},
        scheduler=scheduler,
        seeds=2,
        concurrent=1,
        folder=tmp_path,
    )
    table = found.table()
    assert (len(table), found.missing()) == (6, "")
    assert table["stopped"].sum() > 0
    for row in table.to_dict("records"):
        singles = [
            as_swept(experiment).replaced({LR: row[LR]}, seed=s, rounds=row["rounds_done"]).run(None)
            for s in (0, 1)
        ]
        assert row["loss"] == pytest.approx(np.mean([each.metrics["loss"].iloc[-1] for each in singles]))
    assert rs.Simulation.from_yaml((tmp_path / "best.yaml").read_text()).local.optimizer.lr == 0.3
    stored = Sweep.read(tmp_path)
    assert stored.table().equals(table)
    with refused("exists in Python only"):
        stored.run(resume=True)


class Doubling(Searcher):
    """Doubles the learning rate while that helps; so it must hear the results."""

    def __init__(self):
        super().__init__(metric="loss", mode="min")
        self.results = []

    def suggest(self, trial_id):
        helped = self.results == sorted(self.results, reverse=True)
        return {"local": {"optimizer": {"lr": 0.01 * 2 ** len(self.results) if helped else 1e-5}}}

    def on_trial_complete(self, trial_id, result=None, error=False):
        self.results += [result["loss"]] if result else []


@pytest.mark.slow
def test_a_searcher_proposes_and_hears_the_results(ray_session, tmp_path):
    over = {LR: tune.loguniform(1e-5, 1)}
    found = sweep(tiny(), over, search=ConcurrencyLimiter(Doubling(), 1), samples=4, seeds=2, folder=tmp_path)
    assert sorted(found.table()[LR]) == [0.01, 0.02, 0.04, 0.08]
    assert set(found.table()["runs"]) == {2}
    assert Sweep.read(tmp_path).table().equals(found.table())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::optuna.exceptions.ExperimentalWarning")
def test_optuna_finds_the_front_and_the_field_without_effect():
    optuna = pytest.importorskip("optuna")
    over = {LR: [0.01, 0.03, 0.1, 0.3, 1e38], "cohort": [1, 2, None], "evaluate_every": [1, 3]}
    found = sweep(tiny(), over, folder=None)
    table = found.table(columns=["bits_up"]).dropna(subset="loss")
    pairs = list(zip(table["loss"], table["bits_up"], strict=True))
    front = {a for a in pairs if not any(b != a and b[0] <= a[0] and b[1] <= a[1] for b in pairs)}
    study = found.to_optuna(["loss", "bits_up"])
    assert {tuple(trial.values) for trial in study.best_trials} == front
    assert sum(trial.state.name == "FAIL" for trial in study.trials) == 6
    evaluator = optuna.importance.FanovaImportanceEvaluator(seed=0)
    ranked = list(optuna.importance.get_param_importances(found.to_optuna(), evaluator=evaluator))
    assert (ranked[0], ranked[-1]) == (LR, "evaluate_every")
    with refused("no column 'dice'|has a column 'dice'"):
        found.to_optuna("dice")
