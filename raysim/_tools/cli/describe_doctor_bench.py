"""Commands that report on raysim and this machine: ``describe``, ``doctor``, ``bench``."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from raysim._core.plugin import ConfigError
from raysim._tools.cli.help_texts import Command
from raysim._tools.cli.output_files import table_output_path
from raysim._tools.cli.read_experiments import config_error, expand_home, read


def describe(
    context: typer.Context,
    name: Annotated[
        str | None,
        typer.Argument(help="A component such as FedProx, Simulation or Local; or a column such as bits_up."),
    ] = None,
    yaml: Annotated[bool, typer.Option("--yaml", help="Print YAML to paste into an experiment.")] = False,
    write: Annotated[
        Path | None,
        typer.Option(metavar="FOLDER", help="Write the whole reference into this folder, as Markdown."),
    ] = None,
    schema: Annotated[
        bool, typer.Option("--schema", help="Print a JSON Schema of experiment files, for editors.")
    ] = False,
) -> None:
    """List all components, describe one with its fields, or explain a column of the metrics."""
    from rich.console import Console

    from raysim._tools import describe as known

    if schema:
        from raysim._tools.describe.json_schema import schema_text

        if name or yaml or write:
            raise config_error(
                "--schema covers whole experiments: give nothing else, and save its output with >."
            )
        typer.echo(schema_text(), nl=False)
    elif write is not None:
        if name or yaml:
            raise config_error("--write writes the whole reference: give no name, and omit --yaml.")
        _write_reference(expand_home(write), context.find_root().command)
    elif name is None:
        Console(highlight=False).print(known.listing())
    elif yaml:
        typer.echo(known.snippet(known.find(name)), nl=False)
    else:
        Console(highlight=False).print(known.description_of(name))


def _write_reference(folder: Path, program: Any) -> None:
    from raysim._tools.describe import reference_pages

    changed = reference_pages.write(folder, [command.callback for command in program.commands.values()])
    typer.echo("\n".join(f"wrote {page}" for page in changed) or f"The reference in {folder} is up to date.")


def doctor(
    address: Annotated[str | None, typer.Option(help="Check this Ray cluster (auto or host:port).")] = None,
    experiment: Annotated[
        Path | None,
        typer.Option(
            help="Also check this experiment and its custom components, name its backend, and see if it fits on the "
            "cluster."
        ),
    ] = None,
    storage: Annotated[
        str | None, typer.Option(help="Also check whether all nodes of the cluster share this path or URL.")
    ] = None,
) -> None:
    """Check this machine or a cluster, and suggest fixes."""
    from rich.console import Console

    from raysim._tools import doctor as surgery

    simulation = None if experiment is None else read(experiment)
    if address is None and simulation is not None:
        address = simulation.placement.address
    if address is None and storage:
        raise config_error("--storage checks a cluster: add --address HOST:PORT.")
    if storage is not None and "://" not in storage and not Path(storage).is_absolute():
        raise config_error(
            f"--storage {storage!r} is a relative path, which differs between nodes. Give an absolute path."
        )
    findings = surgery.examine(address, simulation, storage)
    if simulation is not None and any(finding.name == "backend" for finding in findings):  # it can run here
        from raysim._tools.check import check_for_doctor

        findings += check_for_doctor(simulation)
    Console(highlight=False).print(surgery.report(findings))
    if any(f.level == "problem" for f in findings):
        raise typer.Exit(1)


BENCHMARKS = {
    "sweep": "raysim.tuning.benchmarks.sweep_bench",
    "gpu": "raysim._tools.bench.gpu",
    "decoder": "raysim._tools.bench.decoder_model_timing",
    "large": "raysim._tools.bench.large_models",
    "losses": "raysim._tools.bench.rule_loss_timing",
    "own_code": "raysim._tools.bench.training_function",
    "private": "raysim._tools.bench.dpsgd",
    "selection": "raysim._tools.bench.client_selection_timing",
    "one": "raysim._tools.bench.one_measurement",
    "server": "raysim._tools.bench.server_step_timing",
    "start": "raysim._tools.bench.startup_timing",
    "vectorised": "raysim.tuning.benchmarks.vectorised_sweep",
    "predictions": "raysim._tools.planning.check_predictions",
    "scaling": "raysim._tools.planning.gpu_scaling_table",
}
"""The modules of the benchmarks that have their own options."""


class BenchCommand(Command):
    """``raysim bench``, which leaves all words after the name of a benchmark to that benchmark."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the words after ``bench``."""
        if args and args[0] in BENCHMARKS:
            args = ["--", *args]
        return super().parse_args(ctx, args)


def bench(
    workloads: Annotated[
        list[str] | None,
        typer.Argument(
            help=(
                "Workloads such as mlp cnn many full; default: all. Or the word networks, followed by network "
                "names. Or the word drawn, followed by seeds such as 7 or 100-139; default: 0-39."
            )
        ),
    ] = None,
    actors: Annotated[
        int, typer.Option(min=0, help="Number of Ray client actors to measure; 0 for none.")
    ] = 2,
    blocks: Annotated[bool, typer.Option("--blocks", help="Compare block sizes, in one process.")] = False,
    json_file: Annotated[Path | None, typer.Option("--json", help="File for the measurements.")] = None,
    form: Annotated[
        str,
        typer.Option(
            "--backend", "--form", help="The backend that trains drawn networks, as execution.backend."
        ),
    ] = "auto",
    unusual: Annotated[
        bool,
        typer.Option(
            "--unusual", help="Give each drawn network a rare layer, which may rule out the fused backend."
        ),
    ] = False,
    graphs: Annotated[
        bool,
        typer.Option(
            "--graphs", help="Give each drawn network residual or other connections, or frozen layers."
        ),
    ] = False,
) -> None:
    """Measure client updates per second.

    The table compares them with a hand-written PyTorch loop and the machine's sgemm rate. `raysim bench networks`
    trains 27 networks, from LeNet to GPT-2 with LoRA, alternating with that loop. `raysim bench drawn` does so with
    perceptrons and small convolutional networks that it draws from seeds, and prints the lowest and the median ratio.

    More benchmarks have their own options, which `raysim bench NAME --help` lists: `gpu` (ResNet-18 on this
    machine's GPU), `sweep` (a whole sweep, beside PyTorch and JAX), `decoder` (a language model), `large` (memory of
    large models), `losses` (MOON and FedProto), `own_code` (a training function), `private` (DP-SGD beside Opacus),
    `selection` (selections among many clients), `one` (a single measurement as JSON), `server` (the server's step),
    `start` (start-up), `vectorised` (runs trained together), `predictions` (`raysim plan` beside measured rounds) and
    `scaling` (predictions for many GPUs).
    """
    import importlib
    import json

    names = list(workloads or [])
    first = names[0] if names else ""
    if first in BENCHMARKS:
        if actors != 2 or blocks or json_file or form != "auto" or unusual or graphs:
            raise ConfigError(f"The benchmark {first} has its own options. Write them after its name.")
        if code := importlib.import_module(BENCHMARKS[first]).main(names[1:]):
            raise typer.Exit(code)
        return

    from raysim._clients.backend_choice import Execution
    from raysim._tools.bench import suite

    if first != "drawn" and (form != "auto" or unusual or graphs):
        raise ConfigError(
            "--backend, --unusual and --graphs are for drawn networks. Write `raysim bench drawn` before them."
        )
    Execution(form=form)  # type: ignore[arg-type]  # refuses a wrong form before any process starts
    tell = lambda line: typer.echo(line, err=True)
    # These measure nothing until they are read:
    if first == "drawn":
        found = suite.measure_random_networks(suite.parse_seed_ranges(names[1:]), tell, form, unusual, graphs)
        table = suite.table_of_random_networks
    elif first == "networks":
        found = suite.networks(suite.resolve_network_names(names[1:]), tell)
        table = suite.table_of_networks
    else:
        names = suite.workload_names(names)
        table = suite.markdown
        found = suite.measure_block_sizes(names, tell) if blocks else suite.suite(names, actors, tell)
    json_file = json_file and table_output_path(json_file, ".json", '"updates_per_s":')
    rows = list(found)
    typer.echo(table(rows))
    if json_file is not None:
        json_file.write_text(json.dumps(rows, indent=1))
