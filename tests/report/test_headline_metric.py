"""Which runs are judged by their clients' models, and what is said where that is not possible."""

import pytest

import raysim as rs
from raysim._experiment.migrations.personal_runs import has_stored_personal_models
from raysim._report.headline_metric import is_ranked_by_client_metric, personalised_column_if_needed
from tests.jobs.earlier_sweeps import rewrite_in_format_4
from tests.jobs.study.families import LR, experiment, gossip, held_out

DITTO = rs.rules.Ditto(lam=1)


@pytest.mark.parametrize(
    ("sim", "models", "column"),
    [
        (held_out(), ["server", "own"], "loss"),
        (held_out(), ["server", "tuned"], "client_loss"),
        (held_out(rule=DITTO), ["server"], "loss"),
        (gossip(), ["server", "own"], "loss"),
        (gossip(), ["own"], "client_loss"),
    ],
)
def test_the_measured_models_choose_the_headline(sim, models, column):
    assert personalised_column_if_needed("loss", [sim.replaced({"evaluation.models": models})]) == column


def test_a_personalised_run_is_judged_on_examples_that_it_holds_out_unasked():
    sim = experiment(rule=DITTO, rounds=1)
    found, asked = sim.run(None), held_out(rule=DITTO, rounds=1).run(None)
    assert found.metrics["client_loss"].tolist() == asked.metrics["client_loss"].tolist()
    assert sim.replaced(rule=rs.rules.Averaging()).evaluation.test == 0
    assert "client_loss" not in sim.replaced({"evaluation.test": 0}).run(None).metrics
    for changes in ({"keep": ["3.*"]}, {"evaluation": rs.Evaluation(models=["tuned"], every=2)}):
        assert rs.Simulation.from_yaml(experiment(**changes).to_yaml()).evaluation.test == 0.2
    with pytest.raises(rs.ConfigError, match="needs held-out examples"):
        experiment(evaluation=rs.Evaluation(every=2))


def test_clients_with_one_example_are_refused_with_a_cure():
    sim = experiment(rule=DITTO, rounds=1, partition=rs.partitions.Explicit([[0], [1]]))
    with pytest.raises(rs.ConfigError, match="set it to 0"):
        sim.run(None)
    sim.replaced({"evaluation.test": 0}).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(("given", "share"), [("auto", 0.2), (0.3, 0.3)])
def test_all_that_is_compared_with_a_personalised_method_gets_its_split(given, share):
    plain = experiment(rounds=1)
    variants = {"plain": plain, "personal": plain.replaced({"evaluation.test": given}, rule=DITTO)}
    for fields in ({}, {"tune": {"over": {LR: [0.1, 0.2]}}}):
        assert {each.evaluation.test for each in rs.Study("s", variants, **fields).variants.values()} == {
            share
        }
    found = rs.tuning.sweep(plain, {LR: [0.1]}, variants=variants, folder=None)
    assert {each.best().evaluation.test for each in found.variants.values()} == {share}
    assert "val_client_loss" in found.winners()


@pytest.mark.slow
def test_a_method_in_a_space_or_an_ablation_gives_its_split_to_the_others():
    plain, rules = experiment(rounds=1), {"rule": [rs.rules.Averaging(), DITTO]}
    of_variants = rs.tuning.sweep(
        plain, variants={"a": {"over": {LR: [0.1]}}, "b": {"over": rules}}, folder=None
    )
    for found in (rs.tuning.sweep(plain, rules, folder=None), *of_variants.variants.values()):
        assert found.best().evaluation.test == 0.2
        assert found.table()["val_client_loss"].notna().all()
    ablations = {"of": "ours", "variants": {"shared": {"rule": "Averaging"}}}
    study = rs.Study("s", {"ours": plain.replaced(rule=DITTO)}, ablations=ablations)
    assert [each.evaluation.test for *_, each in study.experiments()] == [0.2, 0.2]


@pytest.mark.slow
def test_stored_runs_without_held_out_examples_keep_their_split(tmp_path):
    variants = {"plain": experiment(rounds=1), "personal": experiment(rounds=1, rule=DITTO)}
    old = {label: each.replaced({"evaluation.test": 0.0}) for label, each in variants.items()}
    done = rs.Study("s", old).run(tmp_path)
    assert rs.Study("s", variants).read(tmp_path).table().equals(done.table())
    with pytest.raises(rs.ConfigError, match=r"evaluation\.test was 0"):
        rs.Study("s", variants).run(tmp_path)
    longer = rs.resume(tmp_path / "personal-0", variants["personal"].replaced(rounds=2))
    assert longer.x_P.equal(old["personal"].replaced(rounds=2).run(None).x_P)


def test_where_nothing_can_be_held_out_everything_says_so():
    sim = experiment(rule=DITTO, rounds=1, partition=rs.partitions.Shared(2))
    cure = "evaluation.test=0.2"
    with pytest.warns(UserWarning, match=cure):
        assert cure in rs.Study("s", {"a": sim}).run(None).table("text")
    with pytest.warns(UserWarning, match=cure):
        assert cure in rs.tuning.sweep(sim, {LR: [0.1]}, folder=None).best_yaml()
    with pytest.warns(UserWarning, match=cure):
        assert cure in sim.replaced(stop=[rs.Stop(patience=2)]).run(None).table("text")


def test_a_target_of_the_servers_model_warns():
    with pytest.warns(UserWarning, match="own models is client_accuracy"):
        rs.Study("s", {"a": held_out(rule=DITTO, rounds=1)}, target={"accuracy": 0.9}).run(None)


@pytest.mark.slow
def test_a_sweeps_target_is_that_of_the_clients(tmp_path):
    options = {"metric": "client_updates", "at": {"accuracy": 0.1}}
    base = held_out(evaluation=rs.Evaluation(test=0.2, validation=0.2), rounds=1)
    for name, over in {"personal": {"rule": [rs.rules.Averaging(), DITTO]}, "shared": {LR: [0.1]}}.items():
        rs.tuning.sweep(base, over, folder=tmp_path / name, **options)
        text = (tmp_path / name / "sweep.yaml").read_text()
        assert ("val_client_accuracy" in text) == is_ranked_by_client_metric(text) == (name == "personal")


def test_folders_of_earlier_releases(tmp_path):
    tuned = held_out().replaced({"evaluation.models": ["server", "tuned"]})
    for i, sim in enumerate([held_out(), gossip(), held_out(rule=DITTO), held_out(keep=["3.*"]), tuned]):
        (tmp_path / "experiment.yaml").write_text(sim.to_yaml())
        assert has_stored_personal_models(tmp_path, {}) == (i > 1)


@pytest.mark.slow
def test_an_earlier_sweep_is_ranked_anew_and_keeps_its_runs_and_columns(tmp_path):
    arguments = held_out(rule=DITTO, rounds=1).replaced({"evaluation.validation": 0}), {"rule.lam": [4, 0.01]}
    runs = rs.tuning.sweep(*arguments, folder=tmp_path).runs
    rewrite_in_format_4(tmp_path, runs)
    with pytest.warns(UserWarning, match="An earlier release"):
        found = rs.tuning.sweep(*arguments, folder=tmp_path, resume=True)
    assert [run.rows for run in found.runs] == [run.rows for run in runs]
    assert found.best().rule.lam == 0.01
    assert {"loss", "loss_sd"} <= set(found.table())
    assert is_ranked_by_client_metric((tmp_path / "sweep.yaml").read_text())
