"""Every kind of job reuses a stored run if and only if today's code gives it."""

import json
import re
import warnings
from pathlib import Path

import pytest
import torch

import raysim as rs
from raysim._coordinator import coordinator
from raysim._coordinator.replay import digests, judging
from raysim.tuning import run_cache
from tests.support.experiments import arrays, same

ROUNDS = 6
PRINT = 'log.debug("trained")', 'print("trained")'


def experiment(project, **changes):
    module = project.module
    fields = {
        "data": module.load,
        "partition": rs.partitions.IID(2),
        "model": module.network,
        "local": rs.Local(train=module.train, batch_size=64),
        "evaluation": rs.Evaluation(
            metrics=[rs.metrics.OwnMetric(module.margin, better="max", name="margin")]
        ),
        "rounds": ROUNDS,
    }
    return rs.Simulation(**fields | changes)


def resume(sim, tell):
    if not Path("run").exists():
        return sim.run("run").metrics
    rounds = json.loads(Path("run/run.json").read_text())["round"] + 1
    watch = lambda event: tell(event.text) if event.kind == "waiting" else None
    return rs.resume("run", sim.replaced(rounds=rounds), on_event=watch).metrics


def study(sim, tell):
    return rs.Study("study", {"mine": sim}, seeds=2, concurrent=1).run(tell=tell).curves()


def sweep(sim, tell):
    over = {"local.train.lr": [0.1, 0.3]}
    again = Path("sweep").exists()
    return rs.tuning.sweep(sim, over, folder="sweep", resume=again, concurrent=1, tell=tell).curves()


def cache(sim, tell):
    """The store of regimes and papers."""
    return run_cache.RunCache(Path("cache"), tell=tell).run_all([sim])[0]


def at_end(table):
    return table.query(f"round == {ROUNDS}")["loss"].tolist()


JOBS = pytest.mark.parametrize("job", [resume, study, sweep, cache])
REFUSING = pytest.mark.parametrize("job", [resume, study, sweep])


@pytest.fixture
def repeated(monkeypatch):
    """The rounds of each repetition."""
    rounds = []
    find = judging.find_mismatch

    def count(stored, repeat, request, *others):
        rounds.append(request.rounds)
        return find(stored, repeat, request, *others)

    monkeypatch.setattr(judging, "find_mismatch", count)
    return rounds


@JOBS
def test_unchanged_code_repeats_only_first_rounds(project, job, repeated):
    lines = []
    first = job(experiment(project), lines.append)
    assert not repeated
    assert at_end(job(experiment(project), lines.append)) == at_end(first)
    assert set(repeated) == {2}
    assert not [line for line in lines if "repeated" in line]


@JOBS
@pytest.mark.parametrize("stage", ["data", "initial model", "training", "evaluation"])
def test_a_change_that_no_record_shows_is_never_reused(project, job, stage):
    first = job(experiment(project), print)
    project.change_unrecorded(stage)
    if stage == "data" and job in (sweep, cache):  # their runs are known by their data, and are made again
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", rs.PerformanceWarning)
            assert at_end(job(experiment(project), print)) != at_end(first)
        return
    with pytest.raises(rs.ConfigError, match=f"its {stage} differ|other data|another network"):
        job(experiment(project), print)


@JOBS
@pytest.mark.parametrize("edit", [PRINT, ("logs/0900", "logs/0905"), ("lr=0.3):", 'lr=0.3):\n    "Train."')])
def test_whole_runs_excuse_a_harmless_edit(project, job, edit, repeated, capsys):
    first = job(experiment(project), print)
    project.edit(*edit)
    lines = []
    assert at_end(job(experiment(project), lines.append)) == at_end(first)
    assert re.search(
        r"kept although .*replayed\.(train|args\.log_dir) in replayed.py.* all rounds", "\n".join(lines)
    )
    assert repeated.count(ROUNDS) == (2 if job is sweep else 1)  # one for each listed value
    assert capsys.readouterr().out.count("trained\n") == (2 if job is resume and edit is PRINT else 0)


@REFUSING
def test_a_change_that_acts_late_is_refused(project, job):
    job(experiment(project), print)
    project.module.args.late_decay = 1e-4
    with pytest.raises(rs.ConfigError, match=r"differs .*round 5.*replayed\.args\.late_decay in replayed.py"):
        job(experiment(project), print)


def test_a_cache_keeps_the_runs_of_both_versions(project):
    first = at_end(cache(experiment(project), print))
    project.module.args.late_decay = 0.5
    assert at_end(cache(experiment(project), print)) == at_end(experiment(project).run(None).metrics) != first
    project.module.args.late_decay = 0.0
    assert at_end(cache(experiment(project), print)) == first
    assert len(list(Path("cache/tried").glob("*.parquet"))) == 2


def test_a_change_in_the_branch_of_one_listed_value_is_refused(project):
    sweep(experiment(project), print)
    project.edit("if round > 3 else 0", "if round > 3 else 0) + (round > 3 and lr > 0.2")
    with pytest.raises(rs.ConfigError, match=r"lr=0\.3"):
        sweep(experiment(project), print)


@REFUSING
def test_a_new_metric_is_no_harmless_edit(project, job):
    job(experiment(project), print)
    project.edit('log.debug("trained")', 'return {"decay": decay}')
    with pytest.raises(rs.ConfigError, match="train_decay after round 1 was missing"):
        job(experiment(project), print)


def accept(monkeypatch, refusal):
    monkeypatch.setenv(*re.search(r"(RAYSIM_ACCEPT)=([\w.,]+)", str(refusal.value)).groups())


@REFUSING
def test_accepting_takes_one_entry_for_good_and_one_version_of_a_function(project, job, monkeypatch):
    monkeypatch.setattr(judging, "MINUTE", 1e-9)  # as for runs of hours
    job(experiment(project), print)
    project.edit(*PRINT)
    project.module.args.log_dir = "logs/0905"
    with pytest.raises(
        rs.ConfigError, match=r"args\.log_dir.*train.*too long; set RAYSIM_REPLAY=\d+"
    ) as refusal:
        job(experiment(project), print)
    accept(monkeypatch, refusal)
    project.module.args.log_dir = "logs/0910"
    job(experiment(project), print)
    project.module.args.late_decay = 0.5
    with pytest.raises(rs.ConfigError, match=r"changed: replayed\.args\.late_decay in replayed.py \("):
        job(experiment(project), print)
    project.edit("round > 3", "round > 4")
    with pytest.raises(rs.ConfigError, match=r"changed: replayed\.train in replayed.py \("):
        job(experiment(project), print)
    monkeypatch.setenv("RAYSIM_REPLAY", "600")
    job(experiment(project), print)


@REFUSING
def test_an_accepted_name_does_not_excuse_other_first_rounds(project, job, monkeypatch):
    job(experiment(project), print)
    monkeypatch.setenv("RAYSIM_ACCEPT", "replayed.args")
    project.module.args.decay = 0.1
    with pytest.raises(rs.ConfigError, match="its training differs"):
        job(experiment(project), print)
    monkeypatch.setenv("RAYSIM_REPLAY", "0")
    job(experiment(project), print)
    monkeypatch.setenv("RAYSIM_REPLAY", "an hour")
    with pytest.raises(rs.ConfigError, match="RAYSIM_REPLAY must be a number of seconds"):
        job(experiment(project), print)


def test_a_resumed_run_takes_on_the_excused_code(project, repeated):
    experiment(project).run("run")
    project.edit(*PRINT)
    rs.resume("run", experiment(project, rounds=7))
    repeated.clear()
    assert same(rs.resume("run", overrides=["rounds=8"]), experiment(project, rounds=8).run(None))
    assert repeated == [2]
    assert rs.Result.read("run").simulation is not None


@JOBS
@pytest.mark.filterwarnings("ignore:The function in Local.train does not repeat")
def test_code_that_does_not_repeat_goes_by_its_record(project, job):
    unseeded = "args.decay +", "np.random.default_rng().random() +"
    project.edit(*unseeded)
    first = job(experiment(project), print)
    with pytest.warns(rs.ReproducibilityWarning, match="does not repeat: .* differ in their training"):
        assert at_end(job(experiment(project), print)) == at_end(first)


@REFUSING
def test_a_reported_duration_does_not_count(project, job):
    project.edit('log.debug("trained")', 'import time; return {"at": time.perf_counter() % 1}')
    first = job(experiment(project), print)
    assert at_end(job(experiment(project), print)) == at_end(first)


@REFUSING
def test_code_that_replaces_files_is_not_repeated(project, job):
    project.edit('log.debug("trained")', 'torch.save(round, "last.pt")')
    job(experiment(project), print)
    lines = []
    job(experiment(project), lines.append)
    assert torch.load("last.pt") == ROUNDS - (job is not resume)
    assert any("may replace files" in line for line in lines)


@REFUSING
def test_a_line_that_is_not_reached_does_not_keep_rounds_from_being_repeated(project, job):
    project.edit('log.debug("trained")', 'if round > 4:\n        open("last.txt", "w").close()')
    job(experiment(project), print)
    project.change_unrecorded("training")
    with pytest.raises(rs.ConfigError, match="its training differs"):
        job(experiment(project), print)


@REFUSING
@pytest.mark.parametrize("step", ["p.grad", "(p.grad + 1e3 * (p.data * 1e7 % 1 - 0.5)).sign()"])
def test_another_processor_may_round_otherwise(project, job, step, monkeypatch):
    """The second step turns a last bit into a whole step, as signs and top-k may."""
    rounding = '(1 + 3e-7 * unrecorded("training")) * p.data - lr * ' + step
    project.edit("p.data -= lr * (p.grad + decay * p.data)", f"p.data = {rounding}")
    job(experiment(project), print)
    project.change_unrecorded("training")
    with pytest.raises(rs.ConfigError, match="its training differs"):
        job(experiment(project), print)
    monkeypatch.setattr(digests, "_own_kernels", lambda: {"processor": "another"})
    job(experiment(project), print)
    project.change_unrecorded("evaluation")
    with pytest.raises(rs.ConfigError, match="its evaluation differs"):
        job(experiment(project), print)


@JOBS
def test_runs_without_digests_are_compared_by_their_metrics(project, job, monkeypatch):
    project.edit("1e-4 * unrecorded", "0.5 * unrecorded")
    with monkeypatch.context() as earlier:
        earlier.setattr(coordinator.Coordinator, "final_digests", lambda _: None)
        job(experiment(project, evaluate_every=3), print)
    job(experiment(project, evaluate_every=3), print)
    project.change_unrecorded("training")
    with pytest.raises(rs.ConfigError, match=r"training or evaluation differs \(\w+ after round 3"):
        job(experiment(project, evaluate_every=3), print)


def test_reading_runs_no_code(project, repeated):
    first = study(experiment(project), print)
    sweep(experiment(project), print)
    project.edit("    decay = args", "    raise SystemExit\n    decay = args")
    with pytest.warns(rs.ReproducibilityWarning, match=r"replayed\.train.* shown as they are"):
        assert at_end(rs.Study("study", {"mine": experiment(project)}, seeds=2).read().curves()) == at_end(
            first
        )
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        assert rs.read_report("runs/study")
        assert rs.tuning.Sweep.read("sweep").runs
    assert not repeated


@pytest.mark.filterwarnings("ignore:replayed.args changed during the job")
def test_the_record_is_taken_before_the_first_run(project, repeated):
    counting = 'log.debug("trained")', "args.log_dir += '.'"
    project.edit(*counting)
    variants = lambda: {"a": experiment(project), "b": experiment(project, rounds=3)}
    rs.Study("study", variants(), seeds=2, concurrent=1).run()
    project.edit(*counting)
    rs.Study("study", variants(), seeds=2, concurrent=1).run()
    assert repeated == [2, 2]
    assert project.module.args.log_dir == "logs/0900"


# ---- stacks ----


def loss_with_setting(project):
    project.edit(
        "def margin",
        "def loss(outputs, labels):\n    scale = 1 + 1e-5 * unrecorded('training')\n"
        "    each = torch.nn.functional.cross_entropy(outputs, labels, reduction='none')\n"
        "    return each * scale\n\ndef margin",
    )
    local = rs.Local(rs.optimizers.SGD(0.1), steps=3, batch_size=8)
    return rs.Simulation(
        data=arrays(),
        partition=rs.partitions.IID(4),
        model=rs.models.MLP(hidden=[8]),
        local=local,
        loss=project.module.loss,
        rounds=4,
    )


@pytest.mark.parametrize("space", [[0.1, 0.2, 0.4], {"log_uniform": [0.01, 1]}])
def test_a_stack_is_repeated_to_the_last_bit(project, space):
    sim = loss_with_setting(project)
    more = {} if isinstance(space, list) else {"trials": 8}
    run = lambda **options: rs.tuning.sweep(
        sim, {"local.optimizer.lr": space}, folder="sweep", concurrent=1, **more, **options
    )
    assert max(each.replay["stack"][-1] for each in run().runs) > 1
    run(resume=True)
    project.change_unrecorded("training")
    with pytest.raises(rs.ConfigError, match="differs"):
        run(resume=True)


def test_a_change_of_raysim_itself_is_noticed(project, monkeypatch):
    local = rs.Local(rs.optimizers.SGD(0.1), steps=2)
    sim = rs.Simulation(
        data=arrays(), partition=rs.partitions.IID(2), model=rs.models.Linear(), local=local, rounds=3
    )
    study(sim, print)
    monkeypatch.setattr(rs.rules.Averaging, "round", lambda rule, clients, server: server.at(server.x_P / 2))
    with pytest.raises(rs.ConfigError, match="its training differs"):
        study(sim, print)
