"""Every kind of job reuses a stored run if and only if today's code gives it."""

import contextlib
import json
import os
import re
import shutil
import warnings
from pathlib import Path

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._coordinator import coordinator, prepare
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.replay import digests, judging
from raysim._coordinator.replay.resuming import StaleCheckpoint
from tests.coordinator.replay.replayed_experiments import ROUNDS, at_end, experiment
from tests.support.experiments import arrays, same
from tests.tuning.parts import tiny

PRINT = 'log.debug("trained")', 'print("trained")'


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


@pytest.mark.slow
@pytest.mark.parametrize("job", [resume, study])
def test_unchanged_code_repeats_only_first_rounds(project, job, repeated):
    lines = []
    first = job(experiment(project), lines.append)
    assert not repeated
    assert at_end(job(experiment(project), lines.append)) == at_end(first)
    assert max(repeated) == 2
    assert not [line for line in lines if "repeated" in line]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "stage"),
    [
        (resume, "data"),
        (study, "initial model"),
        (sweep, "training"),
        (resume, "evaluation"),
    ],
)
def test_a_change_that_no_record_shows_is_never_reused(project, job, stage):
    job(experiment(project), print)
    project.change_unrecorded(stage)
    with pytest.raises(rs.ConfigError, match=f"its {stage} differ|other data|another network"):
        job(experiment(project), print)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::raysim.PerformanceWarning")
def test_a_sweep_makes_runs_on_other_data_again(project):
    first = sweep(experiment(project), print)
    project.change_unrecorded("data")
    assert at_end(sweep(experiment(project), print)) != at_end(first)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "edit"),
    [(resume, PRINT), (study, ("logs/0900", "logs/0905")), (sweep, ("lr=0.3):", 'lr=0.3):\n    "Train."'))],
)
def test_whole_runs_excuse_a_harmless_edit(project, job, edit, repeated, capsys):
    first = job(experiment(project), print)
    project.edit(*edit)
    lines = []
    assert at_end(job(experiment(project), lines.append)) == at_end(first)
    assert re.search(
        r"kept although .*replayed\.(train|args\.log_dir) in replayed.py.* all rounds", "\n".join(lines)
    )
    assert repeated.count(ROUNDS) == len(at_end(first))  # every run
    assert capsys.readouterr().out.count("trained\n") == (2 if job is resume and edit is PRINT else 0)


@pytest.mark.slow
@pytest.mark.parametrize("job", [resume, study])
def test_a_change_that_acts_late_is_refused(project, job):
    job(experiment(project), print)
    project.module.args.late_decay = 1e-4
    with pytest.raises(rs.ConfigError, match=r"differs .*round 5.*replayed\.args\.late_decay in replayed.py"):
        job(experiment(project), print)


@pytest.mark.slow
@pytest.mark.usefixtures("blank_figures")
def test_regimes_keep_the_runs_of_both_versions_of_the_code_and_notice_what_no_record_shows(project):
    def stored():
        text = tiny(loss=project.module.loss).to_yaml()
        block = "regimes: {values: [4, 16], target: 1.5, seeds: 1, max_rounds: 16, noise: false}"
        rs.tuning.Regimes.from_yaml(text + block).run(folder="regimes")
        return set(Path("regimes/tried/trials.jsonl").read_text().splitlines())

    define_loss(project)
    first = stored()
    define_loss(project, scale=2)
    both = stored()
    assert first < both
    define_loss(project)
    assert stored() == both
    project.change_unrecorded("training")
    with pytest.raises(rs.ConfigError, match="differs"):
        stored()


@pytest.mark.slow
def test_a_change_in_the_branch_of_one_listed_value_is_refused(project):
    sweep(experiment(project), print)
    project.edit("if round > 3 else 0", "if round > 3 else 0) + (round > 3 and lr > 0.2")
    with pytest.raises(rs.ConfigError, match=r"lr=0\.3"):
        sweep(experiment(project), print)


@pytest.mark.slow
def test_a_new_metric_is_no_harmless_edit(project):
    resume(experiment(project), print)
    project.edit('log.debug("trained")', 'return {"decay": decay}')
    with pytest.raises(rs.ConfigError, match="train_decay after round 1 was missing"):
        resume(experiment(project), print)


def accept(monkeypatch, refusal):
    monkeypatch.setenv(*re.search(r"(RAYSIM_ACCEPT)=(\S+)", str(refusal.value)).groups())


@pytest.mark.slow
def test_accepting_takes_one_entry_for_good_and_one_version_of_a_function(project, monkeypatch):
    monkeypatch.setattr(judging, "MINUTE", 1e-9)  # as for runs of hours
    resume(experiment(project), print)
    project.edit(*PRINT)
    project.module.args.log_dir = "logs/0905"
    with pytest.raises(
        rs.ConfigError, match=r"args\.log_dir.*train.*too long. Set RAYSIM_REPLAY=\d+"
    ) as refusal:
        resume(experiment(project), print)
    accept(monkeypatch, refusal)
    project.module.args.log_dir = "logs/0910"
    resume(experiment(project), print)
    project.module.args.late_decay = 0.5
    with pytest.raises(rs.ConfigError, match=r"changed: replayed\.args\.late_decay in replayed.py\. "):
        resume(experiment(project), print)
    project.edit("round > 3", "round > 4")
    with pytest.raises(rs.ConfigError, match=r"changed: replayed\.train in replayed.py\. "):
        resume(experiment(project), print)
    monkeypatch.setenv("RAYSIM_REPLAY", "600")
    resume(experiment(project), print)


@pytest.mark.slow
def test_an_accepted_name_does_not_excuse_other_first_rounds(project, monkeypatch):
    study(experiment(project), print)
    monkeypatch.setenv("RAYSIM_ACCEPT", "replayed.args")
    project.module.args.decay = 0.1
    with pytest.raises(rs.ConfigError, match="its training differs"):
        study(experiment(project), print)
    monkeypatch.setenv("RAYSIM_REPLAY", "0")
    study(experiment(project), print)
    monkeypatch.setenv("RAYSIM_REPLAY", "an hour")
    with pytest.raises(rs.ConfigError, match="RAYSIM_REPLAY must be a number of seconds"):
        study(experiment(project), print)


@pytest.mark.slow
def test_a_resumed_run_takes_on_the_excused_code(project, repeated):
    experiment(project).run("run")
    project.edit(*PRINT)
    rs.resume("run", experiment(project, rounds=7))
    repeated.clear()
    assert same(rs.resume("run", overrides=["rounds=8"]), experiment(project, rounds=8).run(None))
    assert repeated == [2]
    assert rs.Result.read("run").simulation is not None


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The function in Local.train does not repeat")
def test_code_that_does_not_repeat_goes_by_its_record(project):
    unseeded = "args.decay +", "np.random.default_rng().random() +"
    project.edit(*unseeded)
    first = sweep(experiment(project), print)
    with pytest.warns(rs.ReproducibilityWarning, match="does not repeat: .* differ in their training"):
        assert at_end(sweep(experiment(project), print)) == at_end(first)


@pytest.mark.slow
def test_a_reported_duration_does_not_count(project):
    project.edit('log.debug("trained")', 'import time; return {"at": time.perf_counter() % 1}')
    first = resume(experiment(project), print)
    assert at_end(resume(experiment(project), print)) == at_end(first)


SAVING = """from safetensors.torch import save_file
    torch.save(round, "last.pt")
    save_file({"round": torch.tensor(round)}, "last.safetensors")
    np.save(f"round{round}.npy", round)
    with open("log.txt", "a") as file:
        print(round, file=file)"""


def read_user_files():
    return {file.name: file.read_bytes() for file in Path().glob("*.*") if file.suffix != ".py"}


@pytest.mark.slow
def test_repeated_rounds_leave_the_users_files_as_they_are(project, repeated):
    project.edit('log.debug("trained")', SAVING)
    sweep(experiment(project), print)
    Path("round1.npy").unlink()
    before = read_user_files()
    sweep(experiment(project), print)
    assert 2 in repeated
    project.edit('log.debug("trained")', SAVING + "\n    print(round)")
    sweep(experiment(project), print)
    assert ROUNDS in repeated
    assert read_user_files() == before


@pytest.mark.slow
@pytest.mark.parametrize("job", [resume, sweep])
def test_first_rounds_call_no_evaluation_function(project, job, repeated):
    calls = []

    def test(model, loader):
        os.write(writer, b".")  # as a call of a service, which nothing can undo
        return sum(torch.nn.functional.cross_entropy(model(x), y).item() for x, y in loader)

    reader, writer = os.pipe()
    sim = experiment(
        project, evaluation=rs.Evaluation(function=test, validation=0), stop=[rs.Stop(patience=50)]
    )
    for _ in range(2):
        job(sim, print)
        os.write(writer, b"|")
        calls.append(os.read(reader, 1000).count(b"."))
    for end in (reader, writer):
        os.close(end)
    assert 2 in repeated
    assert calls[0] > ROUNDS
    assert calls[1] == (job is resume)  # for its further round


@pytest.mark.slow
def test_the_initial_model_is_compared_where_no_round_can_be_repeated(project):
    project.edit('log.debug("trained")', 'import os; os.system("")')
    lines = []
    resume(experiment(project), print)
    resume(experiment(project), lines.append)
    assert any("calls os.system, which cannot be undone" in line for line in lines)
    project.change_unrecorded("initial model")
    with pytest.raises(rs.ConfigError, match=r"its initial model differs|another network"):
        resume(experiment(project), print)


@pytest.mark.slow
def test_state_in_files_convicts_no_run(project):
    counting = """import os
    visits = torch.load("visits.pt") if os.path.exists("visits.pt") else 0
    torch.save(visits + 1, "visits.pt")
    model.bias.data += visits"""
    project.edit('log.debug("trained")', counting)
    first = resume(experiment(project), print)
    assert at_end(resume(experiment(project), print)) == at_end(first)


@pytest.mark.slow
def test_a_run_that_diverged_is_repeated_too(project):
    """The repair changes no bit of the other seeds."""
    diverging = "if round == 4 and model.bias[0] > {}:\n        model.bias.data /= 0"
    run = lambda: rs.Study("study", {"mine": experiment(project)}, seeds=4, concurrent=1).run()
    project.edit('log.debug("trained")', diverging.format(0))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        assert 0 < len(at_end(run().curves())) < 4
    project.edit('log.debug("trained")', diverging.format(99))
    with pytest.raises(rs.ConfigError, match="after round 5 was nan"):
        run()


# ---- files and data ----

READERS = {
    "json": ("Path(name).write_text(str(value))", "float(Path(name).read_text())"),
    "safetensors": ("save_file({'v': torch.tensor(value)}, name)", "float(load_file(name)['v'])"),
    "parquet": ("pq.write_table(pa.table({'v': [value]}), name)", "pq.read_table(name)['v'][0].as_py()"),
}
LATE_FILE = """import functools
from pathlib import Path
import pyarrow as pa, pyarrow.parquet as pq
from safetensors.torch import load_file, save_file
name = "late decay.{}"

def write(value):
    {}

{}
def read():
    return {}

def train("""


def read_late(project, kind="json", decorator=""):
    writing, reading = READERS[kind]
    text = project.first_text.replace("def train(", LATE_FILE.format(kind, writing, decorator, reading))
    project.write(text.replace("args.late_decay", "read()"))


@pytest.mark.slow
@pytest.mark.parametrize(("job", "kind"), [(study, "json"), (resume, "safetensors"), (sweep, "parquet")])
def test_a_file_that_acts_late_is_in_the_record(project, job, kind, repeated):
    read_late(project, kind)
    project.module.write(0.0)
    job(experiment(project), print)
    project.module.write(0.0)
    job(experiment(project), print)
    assert max(repeated) == 2
    project.module.write(0.5)
    with pytest.raises(rs.ConfigError, match=f"differs .*the file late decay.{kind} has changed"):
        job(experiment(project), print)


@pytest.mark.slow
def test_a_file_that_a_cached_function_read_for_an_earlier_run_counts(project):
    read_late(project, decorator="@functools.cache")
    project.module.write(0.0)
    experiment(project).run(None)
    resume(experiment(project), print)
    read_late(project, decorator="@functools.cache")
    project.module.write(0.5)
    with pytest.raises(rs.ConfigError, match="the file late decay"):
        resume(experiment(project), print)


@pytest.mark.slow
@pytest.mark.parametrize("job", [resume, sweep])
def test_a_harmless_change_of_a_file_is_repeated_once(project, job, repeated):
    read_late(project)
    project.module.write(0.0)
    job(experiment(project), print)
    project.module.write("0.00")
    job(experiment(project), print)
    assert ROUNDS in repeated
    repeated.clear()
    job(experiment(project), print)
    assert max(repeated) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "cure", "change"),
    [
        (sweep, "RAYSIM_ACCEPT", "file"),
        (study, "RAYSIM_REPLAY", "no record"),
        (resume, "RAYSIM_ACCEPT", "no record"),
    ],
)
def test_both_cures_of_a_refusal_work(project, job, cure, change, monkeypatch):
    monkeypatch.setattr(judging, "MINUTE", 1e-9)  # as for runs of hours
    read_late(project)
    project.module.write(0.0)
    with monkeypatch.context() as earlier:
        if change == "no record":  # as 0.10.0 stored it
            earlier.setattr(prepare, "watch_inputs", lambda _: None)
        first = job(experiment(project), print)
    project.module.write("0.00" if change == "file" else 0.0)
    with pytest.raises(rs.ConfigError, match="would take too long") as refusal:
        job(experiment(project), print)
    monkeypatch.setenv(*re.search(rf"({cure})=(\S+)", str(refusal.value)).groups())
    assert at_end(job(experiment(project), print)) == at_end(first)


@pytest.mark.slow
def test_a_copied_project_is_judged_by_its_own_files(project, tmp_path, monkeypatch):
    read_late(project)
    project.module.write(0.0)
    study(experiment(project), print)
    monkeypatch.chdir(shutil.copytree(tmp_path, tmp_path.with_name(tmp_path.name + "-copy")))
    project.module.write(0.5)
    with pytest.raises(rs.ConfigError, match="the file late decay"):
        study(experiment(project), print)


def client_data(client):
    """From a setting that no record has, as from a database."""
    x = torch.randn(12, 5, generator=torch.Generator().manual_seed(client))
    is_changed = np.get_printoptions()["linewidth"] == 100 + client
    return torch.utils.data.TensorDataset(x, (x[:, :3].argmax(1) + is_changed) % 3)


SOURCES = {
    "function": lambda: rs.data.TorchDataset(client_data, client_data(99), clients=40),
    "list": lambda: rs.data.TorchDataset([client_data(i) for i in range(40)], client_data(99)),
    "loaders": lambda: rs.data.Loaders(client_data, client_data(99), clients=40),
    "list of loaders": lambda: rs.data.Loaders([client_data(i) for i in range(40)], client_data(99)),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "source", "changed"),
    [
        (resume, "function", "a late client"),
        (study, "list", "a late client"),
        (resume, "list of loaders", "a late client"),
        (resume, "loaders", "the test set"),
    ],
)
def test_the_data_of_every_client_are_compared(project, job, source, changed):
    def build():
        evaluation = rs.Evaluation(function=summed_loss)
        by_client = {"data": SOURCES[source](), "partition": rs.partitions.ByGroup(), "cohort": 3}
        return experiment(project, **by_client, evaluation=evaluation)

    cohorts = build().replaced(record="clients").run(None).cohort()
    late = cohorts.groupby("client")["round"].min().loc[lambda first: (first > 2) & (first.index > 16)]
    job(build(), print)
    np.set_printoptions(linewidth=100 + (int(late.index[-1]) if changed == "a late client" else 99))
    with pytest.raises(rs.ConfigError, match=r"differ|other data|another"):
        job(build(), print)


def summed_loss(model, loader):
    return sum(torch.nn.functional.cross_entropy(model(x), y).item() for x, y in loader)


def test_an_unfinished_trial_of_other_inputs_begins_again(project, tmp_path):
    read_late(project)
    project.module.write(0.0)
    with contextlib.closing(IncrementalRun(experiment(project))) as run:
        run.advance(5)
        run.save(tmp_path / "trial")
    with contextlib.closing(IncrementalRun(experiment(project))) as run:
        run.load(tmp_path / "trial")
        assert run.server.round == 5
    project.module.write(0.5)
    with contextlib.closing(IncrementalRun(experiment(project))) as run, pytest.raises(StaleCheckpoint):
        run.load(tmp_path / "trial")


@pytest.mark.slow
def test_what_actors_read_is_in_the_record(project, ray_session):
    read_late(project)
    project.write(Path("replayed.py").read_text().replace('name = "', f'name = "{Path.cwd()}/'))
    project.module.write(0.0)
    on_actors = lambda: experiment(project, placement=rs.Placement(actors=1))
    resume(on_actors(), print)
    project.module.write(0.5)
    with pytest.raises(rs.ConfigError, match=r"the file .*late decay.json has changed"):
        resume(on_actors(), print)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "step"), [(sweep, "p.grad"), (resume, "(p.grad + 1e3 * (p.data * 1e7 % 1 - 0.5)).sign()")]
)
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


@pytest.mark.slow
@pytest.mark.parametrize("job", [resume, sweep])
def test_runs_without_digests_are_compared_by_their_metrics(project, job, monkeypatch):
    project.edit("1e-4 * unrecorded", "0.5 * unrecorded")
    with monkeypatch.context() as earlier:
        earlier.setattr(coordinator.Coordinator, "final_digests", lambda _: None)
        job(experiment(project, evaluate_every=3), print)
    job(experiment(project, evaluate_every=3), print)
    project.change_unrecorded("training")
    with pytest.raises(rs.ConfigError, match=r"training or evaluation differs \(\w+ after round 3"):
        job(experiment(project, evaluate_every=3), print)


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:replayed.args changed during the job")
def test_the_record_is_taken_before_the_first_run(project, repeated):
    counting = 'log.debug("trained")', "args.log_dir += '.'"
    project.edit(*counting)
    variants = lambda: {"a": experiment(project), "b": experiment(project, rounds=3)}
    rs.Study("study", variants(), seeds=2, concurrent=1).run()
    project.edit(*counting)
    rs.Study("study", variants(), seeds=2, concurrent=1).run()
    assert max(repeated) == 2
    assert project.module.args.log_dir == "logs/0900"


# ---- stacks ----


def define_loss(project, scale=1):
    project.edit(
        "def margin",
        f"def loss(outputs, labels):\n    scale = {scale} + 1e-5 * unrecorded('training')\n"
        "    each = torch.nn.functional.cross_entropy(outputs, labels, reduction='none')\n"
        "    return each * scale\n\ndef margin",
    )


def loss_with_setting(project):
    define_loss(project)
    local = rs.Local(rs.optimizers.SGD(0.1), steps=3, batch_size=8)
    return rs.Simulation(
        data=arrays(),
        partition=rs.partitions.IID(4),
        model=rs.models.MLP(hidden=[8]),
        local=local,
        loss=project.module.loss,
        rounds=4,
    )


@pytest.mark.slow
@pytest.mark.parametrize("space", [[0.1, 0.2, 0.4], {"log_uniform": [0.01, 1]}])
def test_a_stack_is_repeated_to_the_last_bit(project, space):
    sim = loss_with_setting(project)
    more = {} if isinstance(space, list) else {"trials": 4}
    run = lambda **options: rs.tuning.sweep(
        sim, {"local.optimizer.lr": space}, folder="sweep", concurrent=1, **more, **options
    )
    assert max(each.replay["stack"][-1] for each in run().runs) > 1
    run(resume=True)
    project.change_unrecorded("training")
    with pytest.raises(rs.ConfigError, match="differs"):
        run(resume=True)


@pytest.mark.slow
def test_a_change_of_raysim_itself_is_noticed(project, monkeypatch):
    local = rs.Local(rs.optimizers.SGD(0.1), steps=2)
    sim = rs.Simulation(
        data=arrays(), partition=rs.partitions.IID(2), model=rs.models.Linear(), local=local, rounds=3
    )
    study(sim, print)
    monkeypatch.setattr(rs.rules.Averaging, "round", lambda rule, clients, server: server.at(server.x_P / 2))
    with pytest.raises(rs.ConfigError, match="its training differs"):
        study(sim, print)
