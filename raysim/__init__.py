"""raysim: simulate distributed and federated optimisation with thousands of clients, in one process or on Ray.

>>> import raysim as rs
>>> sim = rs.Simulation(
...     data=rs.data.Digits(),
...     partition=rs.partitions.Dirichlet(clients=100, alpha=0.3),
...     model=rs.models.MLP(hidden=(32,)),
...     local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=5, batch_size=8),
...     rounds=3,
... )
>>> result = sim.run(folder=None)
>>> result.status
'finished'

Names are imported when they are first used, so that commands such as ``raysim --help`` do not load torch.
"""

from __future__ import annotations

import importlib
import sys
from importlib.metadata import version
from typing import TYPE_CHECKING, Any

from raysim import old_names, vision
from raysim.core.common import name_hints
from raysim.core.machine import portable

if TYPE_CHECKING:
    from raysim import (
        aggregators,
        attacks,
        compressors,
        data,
        devices,
        flower,
        loggers,
        losses,
        metrics,
        models,
        objectives,
        optimizers,
        parts as parts,
        privacy,
        probes,
        rules,
        selection as selection,
        topologies,
        tuning as tuning,
    )
    from raysim.checking import check as check
    from raysim.clock.devices import Devices
    from raysim.core.interfaces import DataError
    from raysim.core.local import Local
    from raysim.core.placement import Placement
    from raysim.core.plugin import ConfigError
    from raysim.core.warning_categories import (
        DataWarning,
        InfrastructureWarning,
        PerformanceWarning,
        PrivacyWarning,
        RaysimWarning,
        ReproducibilityWarning,
        ResultWarning,
        TrainingWarning,
        UnusedFieldWarning,
    )
    from raysim.data import augmentations, partitions
    from raysim.data.public import Public
    from raysim.engine.execution import Execution
    from raysim.engine.host import ClientError
    from raysim.evaluation.evaluation import Evaluation
    from raysim.evaluation.test_set import TestSet
    from raysim.job_folder import read_report as read_report
    from raysim.optimizers import schedules
    from raysim.report import events
    from raysim.result import Result
    from raysim.runtime.launch import resume, run
    from raysim.simulation import Simulation
    from raysim.stopping import Stop
    from raysim.study.study import Study
    from raysim.web.page_server import serve

if sys.platform == "win32":  # runs need its file locks, signals and sockets
    raise ImportError(
        "raysim runs on Linux, macOS or WSL, not on Windows itself. Run `wsl --install`, and install raysim there."
    )

portable.choose_kernels()
old_names.install()
vision.make_importable()

__all__ = [
    "ClientError",
    "ConfigError",
    "DataError",
    "DataWarning",
    "Devices",
    "Evaluation",
    "Execution",
    "InfrastructureWarning",
    "Local",
    "PerformanceWarning",
    "Placement",
    "PrivacyWarning",
    "Public",
    "RaysimWarning",
    "ReproducibilityWarning",
    "Result",
    "ResultWarning",
    "Simulation",
    "Stop",
    "Study",
    "TestSet",
    "TrainingWarning",
    "UnusedFieldWarning",
    "aggregators",
    "attacks",
    "augmentations",
    "compressors",
    "data",
    "devices",
    "events",
    "flower",
    "loggers",
    "losses",
    "metrics",
    "models",
    "objectives",
    "optimizers",
    "partitions",
    "privacy",
    "probes",
    "resume",
    "rules",
    "run",
    "schedules",
    "serve",
    "topologies",
]

# ``from raysim import *`` must not hide a user's own modules and functions of these names.
_UNLISTED = ("check", "parts", "read_report", "selection", "tuning")
_HOMES = {
    "ClientError": "raysim.engine.host",
    "ConfigError": "raysim.core.plugin",
    "DataError": "raysim.core.interfaces",
    "Devices": "raysim.clock.devices",
    "Evaluation": "raysim.evaluation.evaluation",
    "Execution": "raysim.engine.execution",
    "Local": "raysim.core.local",
    "Placement": "raysim.core.placement",
    "Result": "raysim.result",
    "Simulation": "raysim.simulation",
    "Stop": "raysim.stopping",
    "Study": "raysim.study.study",
    "Public": "raysim.data.public",
    "TestSet": "raysim.evaluation.test_set",
    "check": "raysim.checking",
    "read_report": "raysim.job_folder",
    "resume": "raysim.runtime.launch",
    "run": "raysim.runtime.launch",
    "serve": "raysim.web.page_server",
    **{name: "raysim.core.warning_categories" for name in __all__ if name.endswith("Warning")},
}
_MOVED = {
    "augmentations": "raysim.data.augmentations",
    "events": "raysim.report.events",
    "partitions": "raysim.data.partitions",
    "schedules": "raysim.optimizers.schedules",
}


def __getattr__(name: str) -> Any:
    """Import a name when it is first used (PEP 562)."""
    if name == "__version__":
        return version("raysim")
    if name not in __all__ and name not in _UNLISTED:
        name_hints.refuse_export(__name__, name)
    if name in _HOMES:
        value = getattr(importlib.import_module(_HOMES[name]), name)
    else:
        value = importlib.import_module(_MOVED.get(name, f"raysim.{name}"))
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*__all__, *_UNLISTED, "__version__"})
