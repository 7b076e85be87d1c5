"""The command ``plan``: predict what an experiment takes on a cluster."""

from __future__ import annotations

import json as format
import math
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from raysim._tools.cli.read_experiments import config_error, expand_home, read, text

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation
    from raysim._tools.planning.machine_specs import ClusterSpec
    from raysim._tools.planning.measure_rounds import Calibration
    from raysim._tools.planning.predicting import Forecast


def plan(
    experiment: Annotated[Path, typer.Argument(help="Experiment, study, sweep or regimes as YAML.")],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Overrides, such as partition.clients=200."),
    ] = None,
    cluster: Annotated[
        Path | None,
        typer.Option(help="The cluster's file for `ray up`, or a KubeRay RayCluster; default: this machine."),
    ] = None,
    nodes: Annotated[int, typer.Option(min=1, help="Number of nodes besides the head.")] = 1,
    worker_type: Annotated[
        str | None,
        typer.Option(help="Type of node from the cluster's file; default: the one with the most GPUs."),
    ] = None,
    actors_per_gpu: Annotated[int, typer.Option(min=1, help="Number of actors that share a GPU.")] = 1,
    actors: Annotated[
        int | None, typer.Option(min=1, help="Number of actors on each node; default: one per core or GPU.")
    ] = None,
    clients: Annotated[
        float | None,
        typer.Option(min=1, help="Predict for this many clients, such as 1e6, each like the measured ones."),
    ] = None,
    speed: Annotated[
        float, typer.Option(min=1e-6, help="Speed of a core or GPU on the cluster, relative to this machine.")
    ] = 1.0,
    gbits: Annotated[
        float | None, typer.Option(min=1e-6, help="Network speed in Gbit/s, in each direction.")
    ] = None,
    gpus: Annotated[int | None, typer.Option(min=0, help="Number of GPUs of a node.")] = None,
    cpus: Annotated[float | None, typer.Option(min=0, help="Number of CPUs of a node.")] = None,
    memory_gb: Annotated[float | None, typer.Option(min=1e-6, help="Memory of a node, in GB.")] = None,
    gpu_memory_gb: Annotated[float | None, typer.Option(min=1e-6, help="Memory of a GPU, in GB.")] = None,
    calibration: Annotated[
        Path | None,
        typer.Option(help="File of measurements (.json): read if it exists, and written otherwise."),
    ] = None,
    ray: Annotated[bool, typer.Option(help="Also measure calls to actors, which starts Ray.")] = True,
    json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """Predict an experiment's time, memory and traffic on a cluster.

    It measures a few rounds on this machine, and scales them up.
    For a study, sweep or search of regimes, it predicts the number of runs and the hours.

    The JSON of such a job has the expected `runs` and `hours`, and the time of all processes in `work_hours`.
    `at_once` and `mean_at_once` count busy processes, and `gpu_share` is the share of a GPU that each has.
    `least_runs` holds if every search ends as soon as it may, and `noisy_runs` and `noisy_hours` if none does.
    """
    from raysim._experiment import config
    from raysim._experiment.config.reading import SEVERAL
    from raysim._tools.planning import machine_specs, measure_rounds, predicting

    if clients == math.inf:
        raise config_error("--clients is infinite: give a number, such as 1e6.")
    known = {
        "gbits": gbits,
        "gpus": gpus,
        "cpus": cpus,
        "memory_gb": memory_gb,
        "gpu_memory_gb": gpu_memory_gb,
    }
    if cluster is not None:
        where = machine_specs.read(expand_home(cluster), nodes, worker_type, **known)
    elif nodes > 1 or worker_type or any(value is not None for value in known.values()):
        raise config_error(
            "--nodes, --worker-type and the options for machines need a cluster: add --cluster cluster/aws.yaml."
        )
    else:
        where = predicting.local_cluster_spec()
    tell: Any = (lambda _: None) if json else (lambda line: typer.echo(line, err=True))
    if SEVERAL.keys() & config.read(text(experiment)).keys():
        from raysim._tools.planning import job_forecast

        if clients or calibration:
            raise config_error("--clients and --calibration are for single experiments. Leave them out.")
        parts, concurrent = job_forecast.read_job_parts(
            text(experiment), overrides or [], expand_home(experiment)
        )
        per_node = actors
        if actors_per_gpu > 1:
            per_node = actors or predicting.actors_per_node(parts[0].experiment, where, actors_per_gpu)
        job = job_forecast.predict_job(parts, concurrent, where, per_node, speed, tell)
        typer.echo(format.dumps(job.as_json(), indent=1) if json else job.table().text())
        return
    simulation = read(experiment, overrides)
    per_node = actors or predicting.actors_per_node(simulation, where, actors_per_gpu)

    file = calibration and expand_home(calibration)
    if file and file.exists():
        facts = measure_rounds.Calibration.read(file, simulation)
    else:
        facts = measure_rounds.calibrate(simulation, ray=ray, tell=tell)
        if file:
            facts.save(file)
    number = None if clients is None else round(clients)
    found = predicting.predict_run(simulation, facts, where, per_node=per_node, clients=number, speed=speed)
    if found.actors != simulation.placement.actors:
        found.notes.insert(0, predicting.describe_other_placement(simulation, facts, found, cluster is None))
    _print_forecast(simulation, facts, found, where, number, json)


def _print_forecast(
    simulation: Simulation,
    facts: Calibration,
    found: Forecast,
    where: ClusterSpec,
    number: int | None,
    json: bool,
) -> None:
    from rich.console import Console
    from rich.table import Table

    from raysim._report.column_formatting import duration
    from raysim._tools.planning import h200_time_model, predicting

    nodes = where.nodes
    rows = predicting.rows(found)
    h200_s = h200_time_model.modelled_run_seconds(simulation, facts, number)
    if h200_s is not None:
        rows.append(("in all on one H200", f"{duration(h200_s)}, not measured"))
        found.notes.append(h200_time_model.model_assumptions_note(simulation))

    if json:
        typer.echo(format.dumps(predicting.forecast_as_json(found) | {"h200_model_s": h200_s}, indent=1))
    else:
        typer.echo(
            f"Predicted for {nodes} node{'s' * (nodes > 1)} of {where.worker.name}; calibrated on {facts.processor}, "
            f"{facts.device}."
        )
        table = Table(box=None, show_header=False, pad_edge=False)
        for row in rows:
            table.add_row(*row)
        Console(highlight=False).print(table)
        for note in found.notes:
            typer.echo(f"- {note}")
    predicting.raise_if_memory_short(found)
