"""Figures of an experiment's clients: their data, devices and time, and how well models do on each of them.

Each function returns a figure without a window; ``savefig`` writes it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError
from raysim._report.column_formatting import axis_label, scale
from raysim._report.learning_curves import COLOURS, escape_for_matplotlib, make_logarithmic, quieten

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from pandas import DataFrame

    from raysim._report.notebook_figure import Figure

# ---- data ------------------------------------------------------------------------------------------------------------

_LABELS = 10_000
_BARS = 60  # maximum number of clients drawn individually


def draw_partition(data: Dataset, shards: Sequence[np.ndarray]) -> Figure:
    """Draw stacked bars of the labels that clients hold.

    With up to 60 clients the height of a bar is the client's size. With more, 60 of them are drawn as shares of their
    examples, beside a histogram of all sizes. Data without class labels have sizes only.

    Args:
        data: the data set.
        shards: positions of each client's training examples.
    """
    sizes_N = np.array([len(shard) for shard in shards])
    return draw_label_distribution(sizes_N, label_counts(data, len(shards), shards.__getitem__))


def draw_label_distribution(sizes_N: np.ndarray, counts: np.ndarray | None) -> Figure:
    """Draw the figure of ``draw_partition`` from the clients' sizes and their ``label_counts``."""
    from raysim._report.notebook_figure import Figure

    figure = Figure(figsize=(10, 4.2), layout="constrained")
    N = len(sizes_N)
    if N <= _BARS:
        axes = figure.subplots()
        _draw_label_bars(axes, sizes_N[:, None] if counts is None else counts, _client_ids_to_draw(N))
        axes.set(ylabel="training examples", title=f"{N} client" + "s" * (N != 1))
    elif counts is not None:
        axes, histogram = figure.subplots(1, 2, width_ratios=(2.2, 1))
        _draw_label_bars(axes, counts / np.maximum(counts.sum(1, keepdims=True), 1), _client_ids_to_draw(N))
        axes.set(ylabel="share of the client's examples", title=f"{_BARS} of {N} clients", ylim=(0, 1))
        _draw_size_histogram(histogram, sizes_N)
    else:
        _draw_size_histogram(figure.subplots(), sizes_N)
    return figure


def label_counts(data: Dataset, N: int, rows_of: Callable[[int], np.ndarray | slice]) -> np.ndarray | None:
    """Return the examples with each label, [drawn clients, labels]; None without labels, or with too many to draw.

    Args:
        data: the data set.
        N: number of clients.
        rows_of: returns the positions of a client's training examples.
    """
    if data.y_train.ndim != 1 or data.y_train.dtype.kind not in "iu":
        return None
    labels = max(data.outputs, int(data.y_train.max()) + 1)  # a single output distinguishes two labels
    drawn = [np.asarray(data.y_train[rows_of(int(client))], np.int64) for client in _client_ids_to_draw(N)]
    if labels > _LABELS or any((y < 0).any() for y in drawn):
        return None
    return np.stack([np.bincount(y, minlength=labels) for y in drawn])


def _client_ids_to_draw(N: int) -> np.ndarray:
    return np.arange(N) if N <= _BARS else np.linspace(0, N - 1, _BARS).astype(np.int64)


def _draw_label_bars(axes: Axes, height: np.ndarray, ids: np.ndarray) -> None:
    """Draw a bar per client, with a colour per column of ``height`` [clients, labels]."""
    place = np.arange(len(height))
    base = np.cumsum(height, axis=1) - height
    labels = height.shape[1]
    colours = _label_colours(axes, labels)
    for label in range(labels):
        axes.bar(place, height[:, label], 0.9, base[:, label], color=colours[label], label=str(label))
    if 1 < labels <= len(COLOURS):
        axes.legend(title="label", loc="upper left", bbox_to_anchor=(1, 1), frameon=False, reverse=True)
    step = max(1, len(ids) // 12)
    axes.set_xticks(place[::step], [str(i) for i in ids[::step]])
    axes.set_xlim(-0.7, len(ids) - 0.3)
    axes.set_xlabel("client")
    axes.spines[["top", "right"]].set_visible(False)


def _label_colours(axes: Axes, labels: int) -> Sequence[Any]:
    """Return a colour per label; more than ten labels are on a colour scale beside the axes."""
    if labels <= len(COLOURS):
        return COLOURS
    from matplotlib import colormaps
    from matplotlib.cm import ScalarMappable
    from matplotlib.colors import Normalize

    scale = ScalarMappable(Normalize(0, labels - 1), colormaps["viridis"])
    axes.figure.colorbar(scale, ax=axes, label="label", pad=0.01)
    return list(scale.to_rgba(np.arange(labels)))


def _draw_size_histogram(axes: Axes, sizes: np.ndarray) -> None:
    """Draw a histogram of all clients' sizes, on a logarithmic axis if they differ a hundredfold."""
    from matplotlib.ticker import MaxNLocator

    low, high = int(sizes.min()), int(sizes.max())
    if high > 100 * max(low, 1):
        edges = np.unique(np.geomspace(max(low, 1), high + 1, 30).astype(np.int64))
        axes.set_xscale("log")
    else:
        edges = np.unique(np.linspace(low, high + 1, 30).astype(np.int64))
        axes.xaxis.set_major_locator(MaxNLocator(nbins=6, integer=True))
    axes.hist(np.maximum(sizes, edges[0]), bins=(edges - 0.5).tolist(), color=COLOURS[0])
    median = float(np.median(sizes))
    axes.axvline(median, color="black", linestyle="--", linewidth=1)
    axes.set(xlabel="training examples of a client", ylabel="clients")
    axes.set_title(f"sizes {low} to {high}, median {median:g}", fontsize="medium")
    axes.spines[["top", "right"]].set_visible(False)


# ---- devices and time ------------------------------------------------------------------------------------------------

_ACTIVITIES = {"receives": "#92dadd", "computes": COLOURS[0], "sends": COLOURS[1], "late": "0.85"}
_ROWS = 30  # clients in a timeline


def draw_timeline(
    spans: Sequence[tuple[str, int, float, float]], changes: Sequence[float], name: str
) -> Figure:
    """Draw what clients do over time, one row each, with a thin line where the global model changes.

    Args:
        spans: activity, client, start and end, in seconds.
        changes: seconds at which the model changed; the figure ends with the last.
        name: of the run or experiment. It becomes the figure's label, which is not drawn.
    """
    from matplotlib.patches import Patch

    from raysim._report.notebook_figure import Figure

    clients = list(dict.fromkeys(client for _, client, _, _ in sorted(spans, key=lambda span: span[2])))
    shown = sorted(clients[:_ROWS])
    row = {client: i for i, client in enumerate(shown)}
    until = max(changes, default=1.0)
    divisor, unit = scale("seconds", until)
    figure = Figure(figsize=(9.5, 1.6 + 0.2 * len(shown)), layout="constrained")
    panel = figure.subplots()
    for activity, colour in _ACTIVITIES.items():
        bars = [
            (row[c], a / divisor, (b - a) / divisor)
            for what, c, a, b in spans
            if what == activity and c in row
        ]
        if bars:
            at, left, width = zip(*bars, strict=True)
            panel.barh(at, width, left=left, height=0.72, color=colour, edgecolor="white", linewidth=0.5)
    if len(changes) <= 200:
        panel.vlines([t / divisor for t in changes], -0.6, len(shown) - 0.4, color="0.25", linewidth=0.7)
    panel.set(xlabel=f"simulated time, {unit}", ylabel="client", xlim=(0, until / divisor))
    panel.set_ylim(len(shown) - 0.4, -0.6)
    panel.set_yticks(range(len(shown)), [str(client) for client in shown], fontsize="x-small")
    quieten(panel)
    if len(clients) > len(shown):
        panel.set_title(f"{len(shown)} of {len(clients)} clients", fontsize="medium")
    figure.set_label(name)
    seen = {what for what, *_ in spans}
    handles: list[Any] = [Patch(color=colour, label=a) for a, colour in _ACTIVITIES.items() if a in seen]
    handles.append(panel.plot([], [], color="0.25", linewidth=0.7, label="the global model changes")[0])
    figure.legend(handles=handles, loc="outside lower center", ncols=5, frameon=False)
    return figure


def draw_device_distributions(
    numbers: Mapping[str, np.ndarray], available: np.ndarray, hours: np.ndarray, name: str
) -> Figure:
    """Draw the share of devices below each speed and bandwidth, and the share that is available over time.

    Args:
        numbers: properties in which devices differ, by name, with a value per device.
        available: share of devices that are available at each hour; empty if all always are.
        hours: simulated time.
        name: of the run or experiment. It becomes the figure's label, which is not drawn.
    """
    from raysim._report.notebook_figure import Figure

    number = len(numbers) + bool(len(available))
    figure = Figure(figsize=(1.2 + 3.6 * max(1, number), 3.6), layout="constrained")
    panels = list(figure.subplots(1, max(1, number), squeeze=False)[0])
    for panel, (quantity, value_N) in zip(panels, numbers.items(), strict=False):
        ordered = np.sort(value_N)
        share = np.arange(1, len(ordered) + 1) / len(ordered)
        panel.step(ordered, share * 100, where="post", color=COLOURS[0])
        if ordered[0] > 0 and ordered[-1] / ordered[0] > 3:
            make_logarithmic(panel, float(np.log10(ordered[-1] / ordered[0])), axis="x")
        panel.set(xlabel=quantity, ylabel="devices below, %")
        quieten(panel)
    if len(available):
        panels[-1].plot(hours, available * 100, color=COLOURS[0])
        panels[-1].set(xlabel="simulated time, h", ylabel="available devices, %", ylim=(0, 102))
        quieten(panels[-1])
    figure.set_label(name)
    return figure


# ---- metrics ---------------------------------------------------------------------------------------------------------

_LOW = 0.1  # fraction of the clients below the dashed line
_MODELS = {"server": "the global model", "own": "own models", "tuned": "after local training"}


def draw_client_metrics(clients: DataFrame, metric: str, name: str) -> Figure:
    """Draw a metric's distribution over clients by round, and each client of the last round by size and label skew.

    Args:
        clients: a run's table of clients.
        metric: "accuracy", "loss" or another that was measured.
        name: of the run or experiment. It becomes the figure's label, which is not drawn.

    Raises:
        ConfigError: the table does not have the metric.
    """
    from matplotlib.ticker import MaxNLocator

    from raysim._report.notebook_figure import Figure

    lines = {model: f"{model}_{metric}" for model in _MODELS if f"{model}_{metric}" in clients}
    if not lines:
        known = sorted({c.partition("_")[2] for c in clients if c.partition("_")[0] in _MODELS})
        raise ConfigError(f"No client's {metric} was measured in {name}. Known: {', '.join(known)}.")
    against = ["examples"] + ["label_skew"] * ("label_skew" in clients)
    figure = Figure(figsize=(1.4 + 4.2 * (1 + len(against)), 4.1), layout="constrained")
    first, *others = figure.subplots(1, 1 + len(against), sharey=True)
    divisor, unit = scale(metric, 1.0)
    trained, new = clients.loc[~clients["unseen"]], clients.loc[clients["unseen"]]
    for i, (model, column) in enumerate(lines.items()):
        _draw_quantiles_by_round(first, trained, column, divisor, (COLOURS[i], _MODELS[model]))
        if model == "server" and len(new):
            _draw_quantiles_by_round(first, new, column, divisor, ("0.4", "the global model, on new clients"))
    first.set(
        xlabel="communication rounds", ylabel=escape_for_matplotlib(axis_label(f"clients' {metric}", unit))
    )
    first.xaxis.set_major_locator(MaxNLocator(nbins=7, integer=True))
    first.set_title("median client; dashed: worst tenth of the clients", fontsize="medium")
    last = trained.loc[trained["round"] == clients["round"].max()]
    for panel, column in zip(others, against, strict=True):
        _draw_client_scatter(panel, last, column, list(lines.values()), divisor)
    others[0].set_title(f"each client after round {int(last['round'].iloc[0])}", fontsize="medium")
    for panel in (first, *others):
        quieten(panel)
    figure.legend(*first.get_legend_handles_labels(), loc="outside lower center", ncols=4, frameon=False)
    figure.set_label(name)
    return figure


def _draw_quantiles_by_round(
    panel: Axes, clients: DataFrame, column: str, divisor: float, look: tuple[str, str]
) -> None:
    """Draw the median client and the worst decile by round."""
    groups, (colour, name) = clients.dropna(subset=[column]).groupby("round")[column], look
    middle, worse = (
        groups.median() / divisor,
        groups.quantile(1 - _LOW if "loss" in column else _LOW) / divisor,
    )
    panel.plot(np.asarray(middle.index), middle, color=colour, linewidth=1.9, label=name)
    panel.plot(np.asarray(worse.index), worse, color=colour, linewidth=1.2, linestyle=(0, (3, 1.5)))


def _draw_client_scatter(
    panel: Axes, clients: DataFrame, against: str, columns: list[str], divisor: float
) -> None:
    for i, column in enumerate(columns):
        panel.plot(
            clients[against], clients[column] / divisor, "o", color=COLOURS[i], markersize=3.5, alpha=0.6
        )
    if against == "label_skew":
        panel.set_xlabel("label distance from all data, 0 to 1")
        return
    panel.set_xlabel("training examples")
    ratio = clients[against].max() / max(1, clients[against].min())
    if ratio > 10:
        make_logarithmic(panel, float(np.log10(ratio)), axis="x")


# ---- a round ---------------------------------------------------------------------------------------------------------

_ROUND = (
    ("examples", "train_loss", "training examples", "mean loss in local steps"),
    ("loss_before", "loss_after", "client's loss before the round", "after the round"),
    ("cosine", "update_norm", "cosine with the server's step", "update norm"),
    ("sim_seconds", "examples", "simulated time to finish", "training examples"),
)
"""Columns of the panels, and their labels."""


def draw_round_diagnostics(clients: DataFrame, name: str) -> Figure:
    """Draw a dot for each client of a round: its losses, its update's norm and direction, and its time.

    Byzantine clients are crosses, and late ones have no fill.

    Args:
        clients: ``Result.cohort`` of a round.
        name: of the run or experiment. It becomes the figure's label, which is not drawn.
    """
    from raysim._report.notebook_figure import Figure

    known = [panel for panel in _ROUND if all(column in clients for column in panel[:2])]
    figure = Figure(figsize=(1.2 + 4.0 * len(known), 3.9), layout="constrained")
    late = clients["late"] if "late" in clients else clients["hostile"] & False
    kinds: dict[str, tuple[Any, dict[str, Any]]] = {
        "honest": (~clients["hostile"] & ~late, {"marker": "o", "color": COLOURS[0]}),
        "hostile": (clients["hostile"] & ~late, {"marker": "X", "color": COLOURS[2], "markersize": 8}),
        "late or lost": (late, {"marker": "o", "color": COLOURS[3], "markerfacecolor": "none"}),
    }
    panels = figure.subplots(1, len(known), squeeze=False)[0]
    for panel, (x, y, across, up) in zip(panels, known, strict=True):
        units = [scale(column, float(clients[column].abs().max())) for column in (x, y)]
        for kind, (chosen, look) in kinds.items():
            if chosen.any():
                some, look = clients[chosen], {"markersize": 5.5, "alpha": 0.75} | look
                panel.plot(some[x] / units[0][0], some[y] / units[1][0], linestyle="", label=kind, **look)
        names = [
            f"{text}, {unit}" if unit else text for text, (_, unit) in zip((across, up), units, strict=True)
        ]
        panel.set(xlabel=names[0], ylabel=names[1])
        panel.set_ylim(0, 1.07 * max(0.0, float(clients[y].max())) / units[1][0] or 1)
        quieten(panel)
    figure.suptitle(f"round {clients['round'].iloc[0]}: {len(clients)} clients", fontsize="medium")
    figure.set_label(name)
    if (clients["hostile"] | late).any():
        figure.legend(
            *panels[0].get_legend_handles_labels(), loc="outside lower center", ncols=3, frameon=False
        )
    return figure
