"""Commands for runs on a cluster: ``submit``, ``runs``, ``status``, ``logs``, ``stop``, ``fetch``."""

from __future__ import annotations

import os
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Annotated, Any

import typer

from raysim._tools.cli.read_experiments import REFUSED, config_error, expand_home, read, read_study, text

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation
    from raysim._tools.submit.dashboard_client import Cluster
    from raysim._tools.submit.run_states import ClusterRun
    from raysim._tools.submit.submitting import SubmissionResult

Address = Annotated[
    str | None,
    typer.Option(
        help="URL of the cluster's dashboard, such as http://127.0.0.1:8265; default: RAYSIM_ADDRESS."
    ),
]
Id = Annotated[
    str,
    typer.Argument(help="Id printed by raysim submit; ID.2 is the run's second attempt.", metavar="ID"),
]
IdOrUrl = Annotated[str, typer.Argument(metavar="ID|URL", help="A run's id, or the URL of its folder.")]


def submit(
    experiment: Annotated[
        str | None,
        typer.Argument(
            metavar="[EXPERIMENT.yaml]",
            help="Experiment, study, sweep or regimes (YAML); omit with --resume.",
        ),
    ] = None,
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Overrides, such as local.optimizer.lr=0.05."),
    ] = None,
    address: Address = None,
    storage: Annotated[
        str | None,
        typer.Option(
            help="Parent folder of runs: a URL such as s3://bucket/runs or a path on the cluster; default: "
            "~/raysim-runs on the head node."
        ),
    ] = None,
    code: Annotated[
        Path | None,
        typer.Option(help="Folder to upload with the run: your data files and modules. Obeys .gitignore."),
    ] = None,
    again: Annotated[
        bool, typer.Option("--again", help="Start a new run even if this experiment was submitted before.")
    ] = False,
    resume: Annotated[
        str | None,
        typer.Option(
            metavar="ID|FOLDER", help="Id or folder URL of a stopped, failed or lost run to resume."
        ),
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", help="Print the run's log until it ends.")] = False,
) -> None:
    """Submit an experiment, study, sweep or search of regimes to a cluster.

    Prints the id of each job; a study with tune or concurrent is one job, and any other has one for each run.
    --resume continues one. An id is the experiment's name and a hash of its content.
    Submitting the same content again only reports the existing job, unless you add --again.
    """
    from raysim._experiment.config.override_search_spaces import read_yaml_with_overrides
    from raysim._tools.submit import detect_job_type, submitting

    given, code = overrides or [], code and expand_home(code)
    if resume is not None:
        if storage or again:
            raise config_error("A resumed run stays in its folder: omit --storage and --again.")
        cluster = connect_cluster(address)
        done = submitting.resume(cluster, resume, [experiment, *given] if experiment else given, code)
    elif experiment is None:
        raise config_error("Give an experiment to submit, or a run to resume: --resume ID")
    elif (
        detect_job_type.job_type_of_config(
            tree := read_yaml_with_overrides(text(Path(experiment)), _study_level_overrides(given))
        )
        is detect_job_type.RUN
        and "study" in tree
    ):
        if again or watch:
            raise config_error(
                "A study has many runs: omit --again and --watch. Follow the runs with: raysim runs"
            )
        _submit_study(Path(experiment), given, address, storage, code)
        return
    elif detect_job_type.job_type_of_config(tree) is not detect_job_type.RUN:
        cluster = connect_cluster(address)
        done = submitting.submit_tuning(cluster, expand_home(Path(experiment)), given, storage, code, again)
    else:
        simulation = read(Path(experiment), given, here=False, code=code)
        cluster = connect_cluster(address)
        done = submitting.submit(cluster, simulation, storage, code, again)
        _warn_after_submission(simulation, cluster, done)
    if done.already:
        typer.echo(done.already, err=True)
    typer.echo(done.id)
    if watch:
        _follow_job_log(cluster, done.id, False)
        raise typer.Exit(_job_exit_code(cluster, done.id))


def _study_level_overrides(overrides: list[str]) -> list[str]:
    """The overrides that may decide whether a study is one job."""
    return [each for each in overrides if each.startswith(("study.tune", "study.concurrent"))]


def _warn_after_submission(simulation: Simulation, cluster: Cluster, done: SubmissionResult) -> None:
    if simulation.placement.address:
        typer.echo(f"placement.address is ignored: the run is on {cluster.address}.", err=True)
    if not done.already and not simulation.checkpoint_every and not simulation.checkpoint_seconds:
        typer.echo(
            "checkpoint_every and checkpoint_seconds are 0: if a node fails, the run restarts from round 0.",
            err=True,
        )


def _submit_study(
    file: Path, overrides: list[str], address: str | None, storage: str | None, code: Path | None
) -> None:
    from raysim._experiment.storage.file_io import is_url
    from raysim._tools.submit import submitting

    study = read_study(file, overrides, code=code)
    runs = submitting.submit_study(connect_cluster(address), study, storage, code)
    for run in runs:
        typer.echo(run.id)
    old, root = sum(bool(run.already) for run in runs), submitting.runs_root_folder(storage, study.name)
    existed = f", {old} of which existed already" if old else ""
    typer.echo(f"{len(runs)} runs{existed}. Follow them with: raysim runs", err=True)
    changes = "".join(f" {quote(change)}" for change in overrides)
    home = "~/" if root.startswith("~/") else ""  # the shell does not expand it within quotes
    command = f"raysim compare {quote(str(file))}{changes} --ended --folder {home}{quote(root[len(home) :])}"
    where = "" if is_url(root) else " on the cluster's head node"
    typer.echo(f"Compare finished runs{where} with: {command}", err=True)


def runs(address: Address = None) -> None:
    """List the runs on a cluster."""
    from raysim._tools.submit import run_states
    from raysim._tools.submit.submitting import since

    cluster = connect_cluster(address)
    listed = [run_states.run_from_job(cluster, job) for job in run_states.latest_job_per_run(cluster.jobs())]
    if not listed:
        typer.echo(f"No run has been submitted to {cluster.address}.")
        return
    rows = [("run", "state", "rounds", "loss", "since", "folder")]
    for run in listed:
        assert run.job is not None, "it comes from a job"
        loss = _format_metric("loss", run.facts.get("loss"))
        rows.append((run.id, run.state, run.rounds, loss, since(run.job), run.folder))
    wide = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:  # one line per run, however long, for other programs to parse
        cells = [(str.rjust if 1 < i < 4 else str.ljust)(cell, wide[i]) for i, cell in enumerate(row)]
        typer.echo("  ".join(cells).rstrip())


def status(run: IdOrUrl, address: Address = None) -> None:
    """Show the status and result of a run or study, and how to resume it."""
    from raysim._experiment.storage.file_io import is_url
    from raysim._tools.submit import run_states

    has_cluster = bool(address or os.environ.get("RAYSIM_ADDRESS"))
    if not is_url(run) and ("/" in run or not has_cluster) and Path(run).is_dir():
        typer.echo("\n".join(_status_of_folder(Path(run))))
        return
    state = _run_at_url(run, address) if is_url(run) else run_states.find(connect_cluster(address), run)
    for line in _status_lines(state):
        typer.echo(line)


def _status_of_folder(folder: Path) -> list[str]:
    """Return the state of a run on this machine, or the answer of a study, sweep or search of regimes."""
    from raysim._experiment.storage import read_run_folder, report_files

    if report := report_files.read_report_if_current(folder):
        return [f"{report.kind:<11} {folder}", f"{'result':<11} {report.verdict}"]
    if not (folder / "run.json").exists():
        raise config_error(
            f"{folder} holds no run, and no job that has ended. Look at it with: raysim serve {folder}"
        )
    facts = read_run_folder.read_status(folder)
    last = next(reversed(read_run_folder.read_metrics(folder)), {})
    rows = [
        ("run", folder),
        ("state", facts["status"]),
        ("reason", facts.get("reason")),
        ("rounds", last.get("round")),
    ]
    rows += [(name, _format_metric(name, last.get(name))) for name in ("loss", "accuracy")]
    return [f"{name:<11} {value}" for name, value in rows if value]


def logs(
    run: Id,
    address: Address = None,
    follow: Annotated[bool, typer.Option("--follow", help="Follow the log until the run ends.")] = False,
    json: Annotated[bool, typer.Option("--json", help="Print the log's JSON lines unchanged.")] = False,
) -> None:
    """Print the log of a run.

    Shows the latest attempt; use ID.1 for the first.
    """
    from raysim._tools.submit import run_states
    from raysim._tools.submit.log_reader import JobLogReader

    cluster = connect_cluster(address)
    state = run_states.find(cluster, run)
    if follow:
        _follow_job_log(cluster, state.id, json)
        return
    assert state.job is not None, "the cluster has it"
    reader = JobLogReader(json)
    for line in [*reader.read(cluster.log(state.job)), *reader.close()]:
        typer.echo(line)


def stop(run: Id, address: Address = None) -> None:
    """Stop a run after its current round, with a checkpoint."""
    from raysim._tools.submit import submitting

    typer.echo(submitting.stop(connect_cluster(address), run))


def fetch(
    run: IdOrUrl,
    address: Address = None,
    to: Annotated[Path | None, typer.Option(help="Local folder; default: runs/ID.")] = None,
    checkpoints: Annotated[
        bool,
        typer.Option(
            "--checkpoints", help="Include earlier checkpoints too, and those of unfinished trials."
        ),
    ] = False,
) -> None:
    """Download the folder of a run, study, sweep or search of regimes, with its runs' final models."""
    from raysim._core.files.check_folder_names import require_valid_folder_name
    from raysim._experiment.storage.file_io import is_url
    from raysim._tools.submit import fetching, run_states

    if is_url(run):
        cluster = connect_cluster(address) if address else None
        folder, name = run, run.rstrip("/").rpartition("/")[2]
    else:
        cluster = connect_cluster(address)
        state = run_states.find(cluster, run)
        folder, name = state.folder, state.base
    if to is None:
        require_valid_folder_name("The run's id, without --to,", name)
    destination = Path("runs") / name if to is None else expand_home(to)
    typer.echo(str(fetching.fetch(cluster, folder, destination, checkpoints)))


def connect_cluster(address: str | None) -> Cluster:
    """Return the cluster at a dashboard's address; None reads it from the environment."""
    from raysim._tools.submit.dashboard_client import Cluster

    return Cluster(address)


def _run_at_url(url: str, address: str | None) -> ClusterRun:
    """Return the run at a URL, from its job on the cluster if it has one, otherwise from the folder."""
    from raysim._core.plugin import ConfigError
    from raysim._experiment.storage import checkpoint, file_io, read_run_folder
    from raysim._tools.submit import dashboard_connection, detect_job_type, run_states

    if address or dashboard_connection.address_from_env():
        try:
            cluster = connect_cluster(address)
            jobs = [job for job in cluster.jobs() if job.metadata.get("folder") == url.rstrip("/")]
            if jobs:
                return run_states.find(cluster, run_states.strip_attempt_suffix(jobs[-1].id))
        except ConfigError as error:  # the folder remains readable when the cluster is gone
            typer.echo(f"{error}\nThe status below is from the run's folder.", err=True)
    kind = detect_job_type.job_type_of_folder(file_io.list_folder(url))
    if kind and kind is not detect_job_type.RUN:
        from raysim._tools.submit import tuning_jobs

        return run_states.run_from_status(url, tuning_jobs.stored_status(url, kind))
    rows = read_run_folder.read_metrics(url)
    at = checkpoint.last_round(url)
    return run_states.run_from_status(
        url, read_run_folder.read_status(url) | (rows[-1] if rows else {}) | {"checkpoint": at}
    )


def _follow_job_log(cluster: Cluster, id: str, raw: bool) -> None:
    from raysim._tools.submit.log_reader import JobLogReader

    reader = JobLogReader(raw)

    def tell(text: str) -> None:
        for line in reader.read(text):
            typer.echo(line)

    try:
        cluster.follow(id, tell)
        for line in reader.close():
            typer.echo(line)
    except KeyboardInterrupt:
        typer.echo(
            f"{id} continues. Follow it with raysim logs {id} --follow, stop it with raysim stop {id}",
            err=True,
        )
        raise typer.Exit(0) from None


def _job_exit_code(cluster: Cluster, id: str) -> int:
    """The exit code that `raysim run` would have had."""
    from raysim._tools.submit import run_states

    run = run_states.find(cluster, id if "." in id else f"{id}.1")
    if run.error:
        typer.echo(run.error, err=True)
    return REFUSED if run.job and run.job.code == REFUSED else run_states.CODES.get(run.state, 0)


def _status_lines(run: ClusterRun) -> list[str]:
    from raysim._tools.submit import run_states
    from raysim._tools.submit.submitting import since

    work = run.facts.get("work")  # set unless the job is a single run
    rows = [
        (str(work or "run"), run.id),
        ("state", f"{run.state} since {since(run.job)}" if run.job else run.state),
    ]
    rows += [("done" if work else "rounds", run.rounds), ("result", run.facts.get("result"))]
    rows += [("reason", run.facts.get("reason")), ("folder", run.folder)]
    if run.state == run_states.WAITING:
        rows.append(
            ("waiting", str(run.facts.get("text") or "for Ray to start its driver").removeprefix("waiting "))
        )
    rows += [(name, _format_metric(name, run.facts.get(name))) for name in ("loss", "accuracy", "train_loss")]
    if run.error:
        rows.append(("error", run.error.replace("\n", "\n" + " " * 12)))
    if run.state in run_states.RESUMABLE:
        at = run.facts.get("checkpoint")
        if not work:
            rows.append(
                ("checkpoint", "none: it would restart from round 0" if at is None else f"round {at}")
            )
        rows.append(("resume", f"raysim submit --resume {run.base}"))
    return [f"{name.replace('_', ' '):<11} {value}" for name, value in rows if value]


def _format_metric(name: str, value: Any) -> str:
    from raysim._report.column_formatting import format_with_unit

    return format_with_unit(name, value) if isinstance(value, (int, float)) else ""


def slurm(
    command: Annotated[
        list[str], typer.Argument(help="The command to run on the first node, with its arguments.")
    ],
) -> None:
    """Run a command with Ray on all nodes of a Slurm job.

    Start it with `srun`, one task on each node, as cluster/slurm.sbatch does. The command finds that Ray by
    placement.address=auto.
    """
    from raysim._tools.submit import ray_on_slurm

    raise typer.Exit(ray_on_slurm.main(command))
