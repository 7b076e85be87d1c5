"""Draw figures and build reports in a helper process.

Nothing that an experiment names is imported, and no file is written or downloaded, although data sets may do that when
they are loaded.
"""

from __future__ import annotations

import contextlib
import functools
import io
import os
import re
import sys
import tempfile
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raysim._core.files.check_folder_names import command
from raysim._core.plugin import ConfigError
from raysim._experiment.storage.file_io import is_url
from raysim._tools.web.safe_paths import require_links_inside, resolve_below_root, resolve_root

if TYPE_CHECKING:
    import pandas as pd

    from raysim._experiment.simulation import Simulation
    from raysim._report.notebook_figure import Figure

_NO_METADATA = dict.fromkeys(("Date", "Creator", "Format", "Type"))
LARGEST = 1_000_000  # characters of an SVG with vector graphics; larger figures get pixels
_DEALT = ("data", "partition", "seed", "public")
_AROUND = (*_DEALT, "rule", "local", "cohort", "evaluation", "devices", "waiting")
_NEEDED = {"partition": _DEALT, "topology": _AROUND, "devices": _AROUND}
"""Fields of an experiment that a figure shows. The others may be code, or exist in Python only."""
_OTHERS = {"model": "Linear", "local": {"optimizer": {"name": "SGD", "lr": 1.0}, "steps": 1, "batch_size": 1}}


def draw(kind: str, place: str, metric: str) -> str:
    """Return a figure as SVG.

    Args:
        kind: a kind in ``figure_routes.TITLES`` except regimes.
        place: folder of a run or a sweep, a path or a URL.
        metric: metric for results per client.

    Raises:
        ConfigError: the figure cannot be drawn, or not without running code.
    """
    from raysim._coordinator.experiment_figures import draw_per_client_metric

    title = place.rpartition("/")[2].replace("$", r"\$")  # matplotlib would read a formula
    if kind in ("sweep", "parallel"):
        return _render_compact_svg(_draw_sweep_figure(kind, Path(place)))
    if kind == "clients":
        return _render_compact_svg(draw_per_client_metric(_clients(place), metric, place, title))
    if kind == "round":
        return _render_compact_svg(_draw_last_round(place, title))
    return _render_compact_svg(_draw_experiment_figure(kind, place, title))


def _draw_last_round(place: str, title: str) -> Figure:
    from raysim._experiment.storage.read_run_folder import read_cohorts
    from raysim._report.figures.client_figures import draw_round_diagnostics

    cohorts = read_cohorts(place)
    if cohorts is None or cohorts.empty:
        raise ConfigError(f"{place} has no record of a round yet.")
    last = cohorts.loc[cohorts["round"] == cohorts["round"].max()]
    return draw_round_diagnostics(last, f"{title}, round {last['round'].iloc[0]}: {len(last)} clients")


def job_report(served: str, path: str) -> str:
    """Return the current report of a job below the served folder as JSON, which is null if there is none yet.

    Raises:
        ConfigError: the job cannot be read, or not without leaving the served folder.
    """
    from raysim._tools.open_job_folder import find_report

    root = resolve_root(served)
    place = resolve_below_root(root, path)
    if isinstance(root, Path):
        require_links_inside(root, path)
    report = find_report(place)
    return report.to_json() if report else "null"


def _draw_sweep_figure(kind: str, folder: Path) -> Figure:
    from raysim._tools.tuning_modules import figures, sweep_metadata

    draw = figures.figure if kind == "sweep" else figures.parallel_coordinates
    return draw(*sweep_metadata.read_sweep(folder))


def _draw_experiment_figure(kind: str, place: str, title: str) -> Figure:
    from raysim._coordinator.experiment_figures import draw_run_setup
    from raysim._core.interfaces import DataError
    from raysim._core.user_code.import_paths import forbid_user_imports
    from raysim._experiment.storage.find_moved_files import with_moved_paths
    from raysim._experiment.storage.read_run_folder import read_experiment
    from raysim._report import notebook_figure  # noqa: F401  # matplotlib makes folders when it is imported

    how = "" if is_url(place) else f" Draw this in a terminal: {command('plot', f'--{kind}', place)}"
    text = read_experiment(place)
    with (
        forbid_user_imports(f"is code, which the page does not run.{how}"),
        forbid_writes_and_network(f"This figure would need to write or download files.{how}"),
    ):
        try:
            return draw_run_setup(
                kind, place, lambda: with_moved_paths(_experiment(text, kind), place), title
            )
        except DataError as error:
            raise ConfigError(str(error)) from None


def _experiment(text: str, kind: str) -> Simulation:
    """The experiment, with default values for fields that the figure does not show."""
    from raysim._core.user_code.yaml_code_header import python_only_components
    from raysim._experiment import config
    from raysim._experiment.simulation import Simulation

    if kind not in _NEEDED:
        return Simulation.from_yaml(text)
    hidden = set(re.findall(r"(?:^|, )(\w+)", python_only_components(text)))
    if lacks := hidden.intersection(_NEEDED[kind]):
        raise ConfigError(
            f"This cannot be drawn: {', '.join(sorted(lacks))} of this run exists in Python only."
        )
    fields = {name: value for name, value in config.read(text, []).items() if name in _NEEDED[kind]}
    if hidden:  # such a text also names classes that files omit
        fields = {
            n: _drop_name_field(v) if n in ("local", "evaluation", "devices") else v
            for n, v in fields.items()
        }
    built = config.build(Simulation, _OTHERS | fields, "experiment", named=False)
    assert isinstance(built, Simulation)
    return built


def _drop_name_field(part: Any) -> Any:
    return {name: value for name, value in part.items() if name != "name"} if isinstance(part, dict) else part


def _clients(place: str) -> pd.DataFrame:
    import pandas as pd

    from raysim._experiment.storage.read_run_folder import read_clients

    clients = read_clients(place)
    return clients[0] if clients else pd.DataFrame()


def _render_compact_svg(figure: Figure) -> str:
    text = _render_svg(figure)
    if len(text) > LARGEST:  # such as a dot for each of 20,000 clients, which is slow in a browser
        for axes in figure.axes:
            for artist in (*axes.lines, *axes.collections, *axes.patches):
                artist.set_rasterized(True)
        text = _render_svg(figure)
    return text


def _render_svg(figure: Figure) -> str:
    """Render the figure with text as paths, which look the same everywhere."""
    import matplotlib as mpl

    file = io.StringIO()
    with mpl.rc_context({"svg.fonttype": "path", "svg.hashsalt": "raysim"}):
        figure.savefig(file, format="svg", dpi=150, metadata=_NO_METADATA)
    return file.getvalue()


# ---- no side effects: Python reports changes of files and connections to an audit hook before they happen ---

_REFUSAL: ContextVar[str] = ContextVar("refusal", default="")
_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_CHANGES = frozenset(
    {"os.mkdir", "os.rename", "os.remove", "os.rmdir", "os.link", "os.symlink", "os.truncate"}
)
_CONNECTIONS = frozenset({"socket.connect", "socket.getaddrinfo"})


class _Unwritable(ConfigError, PermissionError):
    """An error that imitates a read-only disk, which libraries tolerate if they only want to write a cache."""


@contextlib.contextmanager
def forbid_writes_and_network(message: str) -> Iterator[None]:
    """Within this context, in this thread, changing files or connecting to other machines raises a ``ConfigError``."""
    tempfile.gettempdir()  # writes a file when first called
    _install_audit_hook()
    token = _REFUSAL.set(message)
    try:
        yield
    finally:
        _REFUSAL.reset(token)


@functools.cache
def _install_audit_hook() -> None:
    sys.addaudithook(_reject_side_effect_event)  # cannot be removed


def _reject_side_effect_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _CONNECTIONS and (message := _REFUSAL.get()):
        raise ConfigError(message)  # after an OSError, clients would retry for most of a minute
    if (event in _CHANGES or (event == "open" and _is_write_open(*arguments))) and (
        message := _REFUSAL.get()
    ):
        raise _Unwritable(message)


def _is_write_open(path: Any, _: Any, flags: int) -> bool:
    return not isinstance(path, int) and path != os.devnull and bool(flags & _WRITES)
