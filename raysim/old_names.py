"""Keep names of earlier releases working, with one warning that has the new name.

``OldModules`` imports moved modules. For single names a module defines ``__getattr__ = names(__name__)``, a class
``old = Attribute("new")``, and a function is decorated with ``@arguments(old="new")``.
"""

from __future__ import annotations

import functools
import inspect
import operator
import sys
import warnings
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.abc import InspectLoader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, spec_from_loader
from pkgutil import resolve_name
from types import ModuleType
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

_MOVED = """
raysim.cli.pictures            raysim.cli.plotting raysim.cli.comparing
raysim.cli.predict             raysim.cli.plan
raysim.config                  raysim.spec load=raysim.spec.load
raysim.core.flower_names       raysim.core.common.usual_names raysim.core.common.name_hints
raysim.config.callable_parts   raysim.core.callable_parts _again=_again
raysim.user_code.callable_parts raysim.core.callable_parts _again=_again
raysim.config.data_files       raysim.files.file_paths
raysim.config.dotted_paths     raysim.spec.fields raysim.spec.dotted_paths
raysim.config.dotted_paths     in_short=_short require_shallow=_require_shallow
raysim.config.file_paths       raysim.files.file_paths found=matching_paths
raysim.config.file_systems     raysim.files.file_systems
raysim.config.fingerprint      raysim.user_code.header raysim.user_code.fingerprint
raysim.config.folder_names     raysim.files.folder_names
raysim.config.import_paths     raysim.user_code.import_paths
raysim.config.object_parts     raysim.user_code.fingerprint parts=_parts PLAIN=_PLAIN
raysim.config.yaml_reader      raysim.spec.yaml_text read_value=read_line
raysim.config.yaml_scalars     raysim.spec.yaml_text with_floats=_with_floats
raysim.config.yaml_writer      raysim.spec.yaml_text
raysim.core.batches            raysim.engine.batches raysim.network.batch
raysim.core.chain              raysim.network.chain
raysim.core.channel            raysim.channel.channel raysim.channel.server_context Desk=ServerContext
raysim.core.clients            raysim.channel.clients
raysim.core.code               raysim.channel.encoding
raysim.core.cohort             raysim.engine.table raysim.engine.cohort
raysim.core.cohorts            raysim.engine.round_plan Plan=RoundPlan
raysim.core.columns            raysim.core.optimizer raysim.engine.training.arithmetic
raysim.core.compiled           raysim.engine.forms.compiled
raysim.core.execution          raysim.engine.execution
raysim.core.fleet              raysim.channel.exchange
raysim.core.host               raysim.channel.exchange raysim.engine.table raysim.engine.host
raysim.core.layout             raysim.engine.machine.alignment
raysim.core.local_training     raysim.engine.training.local_training Training=LocalTraining
raysim.core.mixing             raysim.engine.rows.mixing
raysim.core.population         raysim.engine.training.per_row
raysim.core.reduction          raysim.channel.exchange
raysim.core.rows               raysim.engine.rows.row_store
raysim.core.sending            raysim.channel.ledger raysim.channel.exchange raysim.channel.at_server.uplink
raysim.core.sending            raysim.channel.sender
raysim.core.state              raysim.engine.client_state State=ClientState
raysim.core.task               raysim.network.random_functions
raysim.core.terms              raysim.engine.terms
raysim.core.training           raysim.engine.forms.form raysim.engine.forms raysim.engine.forms.step
raysim.core.transforms         raysim.channel.transforms
raysim.core.vision             raysim.vision
raysim.data.apportion          raysim.data.partitions.dealing
raysim.data.files              raysim.files.file_paths
raysim.doctor.process          raysim.doctor.finding Silent=NoAnswer
raysim.engine.exchange         raysim.channel.exchange raysim.engine.table summed_by=raysim.old_names.summed_by
raysim.engine.summation        raysim.channel.exchange
raysim.engine.totals           raysim.channel.exchange total_update=raysim.old_names.total
raysim.engine.totals           total_gradient=raysim.old_names.total
raysim.engine.workspace        raysim.engine.host Workspace=Host
raysim.field_paths             raysim.spec.fields raysim.spec.reading
raysim.models.own_network      raysim.models.custom
raysim.network.channels_last   raysim.network.layers.cpu_layers ChannelsLast=CpuLayers
raysim.network.structure       raysim.network.copying
raysim.plan                    raysim.planning
raysim.plan.calibration        raysim.planning.measuring raysim.planning.predicting
raysim.plan.calls              raysim.planning.measuring raysim.planning.predicting
raysim.plan.case               raysim.planning.measuring raysim.planning.predicting
raysim.plan.check              raysim.planning.check
raysim.plan.facts              raysim.planning.measuring raysim.planning.predicting
raysim.plan.layout             raysim.planning.measuring raysim.planning.predicting
raysim.plan.machines           raysim.planning.machines
raysim.plan.model              raysim.planning.measuring raysim.planning.predicting
raysim.plan.planning           raysim.planning.measuring raysim.planning.predicting
raysim.plan.recorder           raysim.planning.measuring raysim.planning.predicting
raysim.plan.table              raysim.planning.table
raysim.predict                 raysim.planning
raysim.predict.actor_costs     raysim.planning.measuring raysim.planning.predicting
raysim.predict.assignment      raysim.planning.measuring raysim.planning.predicting
raysim.predict.bottlenecks     raysim.planning.measuring raysim.planning.predicting
raysim.predict.calibration     raysim.planning.measuring raysim.planning.predicting
raysim.predict.case            raysim.planning.measuring raysim.planning.predicting
raysim.predict.check           raysim.planning.check
raysim.predict.cost_model      raysim.planning.measuring raysim.planning.predicting
raysim.predict.cost_model      CUDA_BYTES=CUDA_CONTEXT
raysim.predict.dry_run         raysim.planning.dry_run
raysim.predict.h200            raysim.planning.h200
raysim.predict.machines        raysim.planning.machines
raysim.predict.measurements    raysim.planning.measuring raysim.planning.predicting
raysim.predict.prediction      raysim.planning.measuring raysim.planning.predicting
raysim.predict.recorder        raysim.planning.measuring raysim.planning.predicting
raysim.predict.shortened       raysim.planning.shortened
raysim.predict.table           raysim.planning.table
raysim.predict.unlimited       raysim.planning.unlimited
raysim.report.grid             raysim.study.summary figure=heat_maps
raysim.report.study            raysim.report.tables raysim.study.summary
raysim.rules.personal          raysim.rules.client_models raysim.rules.local_checks
raysim.rules.personal          require_two_memories=require_one_memory require_short=require_short_steps
raysim.rules.plain             raysim.engine.formulas raysim.rules.local_checks one_gradient=require_one_gradient
raysim.runtime.actors.host_lost raysim.runtime.actors.local_fleet
raysim.runtime.capacity        raysim.runtime.cluster.capacity
raysim.runtime.checkpoint      raysim.stored.checkpoint
raysim.runtime.claim           raysim.stored.owner Claim=FolderOwner
raysim.runtime.client_actor    raysim.runtime.actors.client_actor
raysim.runtime.drive           raysim.runtime.launch
raysim.runtime.fleet           raysim.runtime.actors.local_fleet
raysim.runtime.folder.checkpoint raysim.stored.checkpoint
raysim.runtime.folder.client_models raysim.stored.client_models
raysim.runtime.folder.clients_file raysim.stored.reading read=read_clients
raysim.runtime.folder.data_notes raysim.stored.reading read=read_data_notes
raysim.runtime.folder.digests  raysim.stored.origin of_file=raysim.stored.manifest.file_digest
raysim.runtime.folder.experiment_file raysim.stored.origin written=experiment_text headed=with_versions
raysim.runtime.folder.experiment_file prints=comparable_yaml read=parse_experiment
raysim.runtime.folder.experiment_file changed=raysim.stored.identity.changed_fields
raysim.runtime.folder.experiment_file Another=raysim.core.plugin.ConfigError
raysim.runtime.folder.foreign_files raysim.stored.owner harmless=is_system_file refused=not_empty
raysim.runtime.folder.foreign_files remove=remove_run
raysim.runtime.folder.json_records raysim.stored.manifest parsed=parse_json status=parse_status
raysim.runtime.folder.layer_names raysim.stored.reading read=read_layer_names
raysim.runtime.folder.logger_ids raysim.runtime.listeners.logged_runs
raysim.runtime.folder.manifest raysim.stored.manifest
raysim.runtime.folder.metrics_file raysim.stored.manifest Digest=MetricsDigest read=parse_metrics
raysim.runtime.folder.new_folder raysim.runtime.folder.run_folder
raysim.runtime.folder.origin raysim.stored.origin
raysim.runtime.folder.owner raysim.stored.owner
raysim.runtime.folder.owner_process raysim.stored.owner
raysim.runtime.folder.read_files raysim.stored.reading begun=read_status_or_start
raysim.runtime.folder.reading raysim.stored.reading
raysim.runtime.folder.recovery raysim.runtime.folder.resuming
raysim.runtime.folder.resume_checks raysim.runtime.folder.resuming
raysim.runtime.folder.row_files raysim.stored.checkpoint
raysim.runtime.folder.run_record raysim.runtime.folder.run_folder
raysim.runtime.folder.storage raysim.stored.storage
raysim.runtime.folder.upload   raysim.stored.storage
raysim.runtime.mailbox         raysim.runtime.actors.transport
raysim.runtime.mirror          raysim.stored.storage
raysim.runtime.node_facts      raysim.runtime.cluster.node_facts
raysim.runtime.placing         raysim.runtime.cluster.placement_groups
raysim.runtime.post            raysim.runtime.actors.transport
raysim.runtime.ray_fleet       raysim.runtime.actors.ray_fleet
raysim.runtime.rule_round      raysim.runtime.coordinator
raysim.runtime.storage         raysim.files.file_systems raysim.stored.storage
raysim.runtime.survey          raysim.runtime.cluster.survey
raysim.runtime.telling         raysim.runtime.listeners.events
raysim.runtime.turns           raysim.runtime.cluster.reserving
raysim.service.lines           raysim.service.log_reader
raysim.service.studies         raysim.service.submitting submit=submit_study
raysim.spec.builder            raysim.spec.reading
raysim.spec.from_file          raysim.spec.reading raysim.experiment_file load=raysim.spec.load
raysim.spec.part_names         raysim.spec.registry nearest=suggestion
raysim.spec.writer             raysim.spec.writing
raysim.study.two_way           raysim.study.summary figure=heat_maps
raysim.study_runs              raysim.study.run_folders
raysim.variants                raysim.study.variants Block=StudyConfig
tuning.block                   tuning.definition Block=SweepConfig
tuning.choice                  tuning.records said=selection_bias_note
tuning.drawing                 tuning.results.figures
tuning.explore                 tuning.tune.runner
tuning.folder                  tuning.sweep_folder
tuning.going_on                tuning.resuming
tuning.here                    tuning.running
tuning.in_process              tuning.running
tuning.labels                  tuning.spaces
tuning.listening               tuning.tune.callbacks
tuning.live                    tuning.results.progress
tuning.logged_trials           tuning.results.progress
tuning.parallel_coordinates    tuning.results.figures figure=parallel_coordinates
tuning.paths                   raysim.spec.fields raysim.spec.reading raysim.spec.differences
tuning.plan                    tuning.spaces tuning.definition Plan=SweepDefinition is_sweep=raysim.old_names.is_sweep
tuning.plots                   tuning.results.figures
tuning.population.calls        tuning.population.trial
tuning.population.grouping     tuning.population.population
tuning.population.host         tuning.population.stack
tuning.population.many         tuning.population.population
tuning.population.requests     tuning.population.trial
tuning.population.stacked_host tuning.population.stack
tuning.population.values       tuning.population.merging
tuning.regimes.block           tuning.regimes.regimes_config Block=RegimesConfig
tuning.regimes.finding         tuning.regimes.result
tuning.regimes.plots           tuning.regimes.figure
tuning.regimes.regimes_files   tuning.regimes.probe
tuning.regimes.report          tuning.regimes.regimes_config tuning.regimes.advice
tuning.room                    tuning.tune.runner
tuning.schedulers              tuning.tune.schedulers
tuning.sweep_config            tuning.definition
tuning.trainable               tuning.tune.trainable
tuning.tune.resources          tuning.tune.runner
tuning.tune.search             tuning.tune.runner
tuning.tuned                   tuning.tune.runner
tuning.varied_fields           tuning.definition
tuning.varied_files            tuning.resuming
"""
SUBFOLDERS = {
    "raysim.channel": ["at_server"],
    "raysim.core": ["common", "machine"],
    "raysim.data": ["common", "pixels", "pytorch", "tokens"],
    "raysim.engine": ["examples", "machine", "rows", "training"],
    "raysim.engine.fused": ["layers"],
    "raysim.network": ["checks", "layers", "tracing"],
    "raysim.report": ["figures"],
    "raysim.runtime": ["listeners", "measuring", "preparation", "privacy", "rounds"],
    "raysim.tuning": ["earlier", "results"],
}
"""Folders whose modules were in the folder above up to format 5."""
_RENAMED = {
    "raysim.engine.forms.agreement": "raysim.engine.agreement",
    "raysim.engine.forms.blocks": "raysim.engine.blocks",
    "raysim.engine.forms.fused_choice": "raysim.engine.fused_choice",
    "raysim.evaluation.personal_models": "raysim.evaluation.own_models",
    "raysim.network.checks.model_loss": "raysim.network.own_loss",
    "raysim.rules.client_models": "raysim.rules.own",
}
"""Further modules that have moved as a whole since then, with their old names."""
MODULES: dict[str, list[str]] = {old: [new] for new, old in _RENAMED.items()}
for _old, *_words in map(str.split, _MOVED.strip().splitlines()):
    MODULES.setdefault(_old, []).extend(_words)
"""For each old module the modules that have its contents now, and ``old=new`` for names that changed as well."""

NAMES = {
    "raysim.tuning.population.population.run_all": "raysim.tuning.population.run_all",
    "raysim.core.interfaces.as_tensor": "raysim.network.tensors.as_tensor",
    "raysim.describe.described": "raysim.describe.description_of",
    "raysim.describe.kind_of": "raysim.describe.category_of",
    "raysim.doctor.Finding": "raysim.doctor.Diagnosis",
    "raysim.doctor.finding.Finding": "raysim.doctor.Diagnosis",
    "raysim.doctor.asked": "raysim.doctor.run_check",
    "raysim.doctor.finding.asked": "raysim.doctor.finding.run_check",
    "raysim.engine.execution.BLOCKS": "raysim.engine.forms.blocks.BLOCKS",
    "raysim.engine.execution.CPU_BLOCK": "raysim.engine.forms.blocks.CPU_BLOCK",
    "raysim.engine.execution.CPU_BLOCK_BYTES": "raysim.engine.forms.blocks.CPU_BLOCK_BYTES",
    "raysim.engine.execution.GPU_BLOCK": "raysim.engine.forms.blocks.GPU_BLOCK",
    "raysim.engine.execution.cpu_block": "raysim.engine.forms.blocks.cpu_block",
    "raysim.models.norms.check_norm": "raysim.old_names.check_norm",
    "raysim.models.norms.group_normalised": "raysim.old_names.group_normalised",
    "raysim.rules.fednova.sgd_momentum": "raysim.old_names.sgd_momentum",
    "raysim.rules.asynchronous.stale_update": "raysim.rules.averaging.local_update",
    "raysim.runtime.folder.resuming.experiment": "raysim.stored.same_experiment.experiment",
    "raysim.runtime.folder.resuming.recorded_simulation": "raysim.stored.same_experiment.recorded_simulation",
    "raysim.runtime.folder.resuming.require_unchanged": "raysim.stored.same_experiment.require_unchanged",
    "raysim.runtime.folder.resuming.require_same_experiment": (
        "raysim.stored.same_experiment.require_same_experiment"
    ),
    "raysim.runtime.folder.run_folder.read_experiment": "raysim.stored.reading.read_experiment",
    "raysim.runtime.folder.run_folder.read_metrics": "raysim.stored.reading.read_metrics",
    "raysim.runtime.folder.run_folder.read_status": "raysim.stored.reading.read_status",
    "raysim.runtime.folder.run_folder.save_figure": "raysim.stored.storage.save_figure",
    "raysim.spec.changed": "raysim.spec.apply_changes",
    "raysim.spec.kinds": "raysim.spec.part_types",
    "raysim.spec.known": "raysim.spec.all_paths",
    "raysim.spec.load": "raysim.simulation.Simulation.from_yaml",
    "raysim.spec.reading.load": "raysim.simulation.Simulation.from_yaml",
    "raysim.spec.reading.read_file": "raysim.experiment_file.read_file",
    "raysim.study.Panel": "raysim.study.variants.Panel",
    "raysim.study.is_study": "raysim.old_names.is_study",
    "raysim.topologies.edge_lists.edges_in_file": "raysim.topologies.edge_files.edges_in_file",
    "raysim.tuning.population.grouped": "raysim.tuning.population.stackable_groups",
}
"""New places of single names whose old module still exists."""


class OldName(DeprecationWarning):
    """A program uses a name of an earlier release."""


def warn(old: str, new: str) -> None:
    """Warn the caller's caller that a name has changed."""
    warnings.warn(f"{old} is now {new}. The old name still works.", OldName, stacklevel=3)


def names(module: str, **silent: str) -> Callable[[str], Any]:
    """Return a module's ``__getattr__`` that finds names which have moved.

    Args:
        module: its name.
        silent: new modules of names that released pages imported from it, which work without a warning.
    """

    def find(name: str) -> Any:
        if name in silent:
            return getattr(import_module(silent[name]), name)
        old = f"{module}.{name}"
        if old not in NAMES:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        warn(old, NAMES[old])
        return resolve_name(NAMES[old])

    return find


class Attribute:
    """Defines an old name of an attribute in its class: ``plan = Attribute("definition")``."""

    def __init__(self, new: str) -> None:
        self.new = new

    def __set_name__(self, owner: type, name: str) -> None:
        self.old = name
        self.owner = owner.__name__

    def __get__(self, thing: object, cls: type) -> Any:
        if thing is None and not inspect.ismethod(getattr(cls, self.new, None)):  # no class method
            return self
        warn(f"{self.owner}.{self.old}", f"{self.owner}.{self.new}")
        return operator.attrgetter(self.new)(cls if thing is None else thing)


def arguments(**renamed: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Let a function accept old names of its arguments.

    Args:
        renamed: new names by old ones.
    """

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        @functools.wraps(function)
        def call(*args: Any, **given: Any) -> T:
            for old in renamed.keys() & given.keys():
                warn(f"{function.__qualname__}({old}=...)", f"{renamed[old]}=...")
                given[renamed[old]] = given.pop(old)
            return function(*args, **given)

        return call  # type: ignore[return-value]  # old names are not in the signature

    return decorate


def is_study(text: str) -> bool:
    """Return whether a YAML text has a block ``study``."""
    return "study" in import_module("raysim.spec").read(text, [])


def is_sweep(text: str) -> bool:
    """Return whether a YAML text has a block ``sweep``."""
    return "sweep" in import_module("raysim.spec").read(text, [])


def summed_by(_: Callable[..., Any]) -> Callable[[T], T]:
    """Return a decorator without effect: a client function now takes ``weight_C`` to sum its own rows."""
    return lambda function: function


def total(*_: Any) -> None:
    """Stand for functions that ``summed_by`` took."""


def sgd_momentum(optimizer: Any) -> float | None:
    """Return the momentum of an optimiser that steps like SGD; None for any other."""
    formula = import_module("raysim.engine.formulas").as_sgd(optimizer)
    return formula.momentum if formula else None


def check_norm(model: str, norm: str, groups: int, channels: int) -> None:
    """Refuse groups that do not divide ``channels``."""
    import_module("raysim.models.norms").check_groups(model, norm, groups, channels)


def group_normalised(net: T, groups: int) -> T:
    """Replace the batch normalisation of a network by group normalisation."""
    return import_module("raysim.models.norms").normalised(net, "group", groups)


class OldModules(MetaPathFinder, InspectLoader):
    """Imports modules by their old names."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a module's spec if it has moved."""
        if fullname not in MODULES and (new := _find_in_subfolders(fullname)):
            MODULES[fullname] = [new]
        return spec_from_loader(fullname, self, origin=__file__) if fullname in MODULES else None

    def is_package(self, fullname: str) -> bool:
        """Return whether the module has submodules."""
        return any(name.startswith(f"{fullname}.") for name in MODULES)

    def get_source(self, fullname: str) -> str:
        """Return code that imports everything from the new modules, and calls their ``main`` for ``python -m``."""
        homes = _homes(fullname)
        renamed = [word.split("=") for word in MODULES[fullname] if word not in homes]
        whole = [(old, (new if "." in new else f"{homes[-1]}.{new}").rpartition(".")) for old, new in renamed]
        lines = [f"from {home} import *" for home in homes]
        lines += [f"from {home} import {new} as {old}" for old, (home, _, new) in whole]
        return "\n".join([*lines, "if __name__ == '__main__':", "    raise SystemExit(main())"])

    def exec_module(self, module: ModuleType) -> None:
        """Warn, then run that code."""
        warn(module.__name__, _homes(module.__name__)[-1])
        super().exec_module(module)


def _find_in_subfolders(module: str) -> str | None:
    package, _, name = module.rpartition(".")
    package = {"tuning": "raysim.tuning"}.get(package, package)
    return next(
        filter(find_spec, (f"{package}.{folder}.{name}" for folder in SUBFOLDERS.get(package, ()))), None
    )


def released_module(module: str) -> str:
    """Return the name that a module had in format 5. Stored digests of the user's code have that name."""
    *package, folder, name = ["", *module.split(".")]
    above = ".".join(package[1:])
    return _RENAMED.get(module, f"{above}.{name}" if folder in SUBFOLDERS.get(above, ()) else module)


def _homes(module: str) -> list[str]:
    return [word for word in MODULES[module] if "=" not in word]


def install() -> None:
    """Start importing old modules, and show the warnings where Python hides deprecations by default."""
    sys.meta_path.append(OldModules())
    hidden = ("ignore", None, DeprecationWarning, None, 0)  # Python's own filter
    found = (f for f in warnings.filters if f[1] is None and f[3] is None and issubclass(OldName, f[2]))
    if next(found, None) == hidden:
        warnings.simplefilter("default", OldName)
