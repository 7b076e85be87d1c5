"""Writes a study's tables, figures, curves and protocol as the files of a paper."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import pandas as pd

from raysim._core.files.atomic_writes import staged_file
from raysim._core.plugin import ConfigError
from raysim._jobs.study.condition_panels import count_panels_per_row
from raysim._jobs.study.protocol_text import describe_protocol
from raysim._jobs.study.study_figures import draw_panels
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.variants import HEAT_MAP
from raysim._report import learning_curves
from raysim._report.broken_pipe import SIGN
from raysim._report.column_formatting import label
from raysim._report.formatted_table import WrittenTable, csv
from raysim._report.math_labels import to_latex, to_markdown
from raysim._report.plot_options import Options, View

if TYPE_CHECKING:
    from raysim._report.notebook_figure import Figure

COLUMN, PAGE = 3.3, 6.75  # widths in inches
_SIGN = "Written by raysim, which may replace this file."
_CAPTIONS = {"tuning": "best result among the first trials of each variant's first search"}
_SIGNS = {
    ".tex": f"% {_SIGN}\n",
    ".md": f"<!-- {_SIGN} -->\n",
    ".pdf": SIGN,
    ".csv": "role,variant,condition,",
}
"""What tells raysim's files from the user's."""
_PREAMBLE = r"""\documentclass[twocolumn]{article}
\usepackage[margin=0.8in]{geometry}
\usepackage{amsmath,amssymb,booktabs,graphicx}
\newcommand{\fit}[1]{\resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{#1}}
\extrafloats{200}
\begin{document}
\sloppy
\section*{Experiments}
\input{protocol}"""


def tidy_curves(study: StudyTables) -> pd.DataFrame:
    """Return a row for each evaluation of each compared run; see ``Study.curves``."""
    levels = study.layout.levels()
    parts = []
    for role, each in (("method", study), ("ablation", study.ablations), ("sensitivity", study.sensitivity)):
        for name, condition, variant in each.layout.cells() if each else ():
            tables = each.curves.get(name, []) if each and (each is study or name not in study.runs) else []
            for table in tables:
                keys = {"role": role, "variant": variant, "condition": condition}
                for axis, level in zip(study.layout.axes, levels[condition], strict=False):
                    keys[f"{axis} (axis)" if axis in (*keys, "seed", *table) else axis] = level
                parts.append(pd.DataFrame(keys | {"seed": table.attrs["seed"]} | table.to_dict("list")))
    return pd.concat(parts, ignore_index=True)


def write_paper(
    study: StudyTables,
    folder: Path,
    draw_further: Callable[[], Mapping[str, Figure]],
    width: float | None,
    options: Options,
) -> list[Path]:
    """Write all files, or none if one would replace a file of the user's; see ``Study.write``."""
    tables = dict(_list_tables(study))
    protocol = describe_protocol(study)
    is_small = len(study.layout.conditions) <= 4 and count_panels_per_row(study.layout) <= 2
    width = width or (COLUMN if is_small else PAGE)
    document = [_PREAMBLE]
    prose = "\n\n".join(map(to_latex, protocol)).replace(r" \%", r"~\%")  # no line ends within "1 %"
    texts = _tex_and_markdown_files("protocol", prose, "\n\n".join(map(to_markdown, protocol)))
    for name, table in tables.items():
        texts |= _tex_and_markdown_files(name, table.latex(), table.markdown())
        caption = table.title.removeprefix(study.name).lstrip(":, ").replace('"', "")
        document.append(_latex_float("table*", rf"\input{{{name}}}", caption))
    files = {"curves.csv": csv(tidy_curves(study)).encode()}
    with learning_curves.style_for_width(width):
        further = [(name, _CAPTIONS.get(name, name), figure) for name, figure in draw_further().items()]
        for name, caption, figure in [*_draw_panels(study, options), *further]:
            pdf = io.BytesIO()
            metadata = {"Creator": SIGN, "CreationDate": None}
            learning_curves.resize_figure_to_width(figure, width).savefig(
                pdf, format="pdf", metadata=metadata
            )
            files[f"{name}.pdf"] = pdf.getvalue()
            kind = "figure" if width <= COLUMN else "figure*"
            document.append(_latex_float(kind, rf"\includegraphics{{{name}.pdf}}", caption))
    texts["experiments.tex"] = "\n".join([*document, r"\end{document}"])
    files |= {name: f"{_SIGNS[Path(name).suffix]}{text}\n".encode() for name, text in texts.items()}
    return _write_files(folder, files)


def _tex_and_markdown_files(name: str, latex: str, markdown: str) -> dict[str, str]:
    return {f"{name}.tex": latex, f"{name}.md": markdown}


def _file_name(*words: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]+", "-", "-".join(words))


def _list_tables(study: StudyTables) -> Iterator[tuple[str, WrittenTable]]:
    for i, (column, table) in enumerate(study.tables_for_paper().items()):
        yield _file_name("table", column) if i else "table", table
    for i, table in enumerate(study.times_to_target(), 1):
        yield f"table-bandwidth-{i}", table
    if study.has_differences:
        yield "table-differences", study.differences_for_paper()
    if study.tuning:
        yield "settings", study.tuning.settings[study.transpose]
    for name, each in (("ablations", study.ablations), ("sensitivity", study.sensitivity)):
        if each:
            yield f"table-{name}", next(iter(each.tables_for_paper().values()))


def _draw_panels(study: StudyTables, options: Options) -> Iterator[tuple[str, str, Figure]]:
    """Yield the name, the caption and the figure of each panel."""
    View.of(options).require_fit(study.curve_axis_pairs())
    for metric, against in dict.fromkeys([*study.curve_axis_pairs(), *study.pairs()]):
        figure = draw_panels(study, [(metric, against)], {} if against == HEAT_MAP else options)
        yield _file_name(metric, against), f"{label(metric)} against {label(against)}", figure


def _latex_float(kind: str, content: str, caption: str) -> str:
    caption = caption[0].upper() + caption[1:] if caption[0].isascii() else caption
    return rf"\begin{{{kind}}}\centering\fit{{{content}}}\caption{{{to_latex(caption)}.}}\end{{{kind}}}"


def _write_files(folder: Path, files: Mapping[str, bytes]) -> list[Path]:
    paths = [folder / name for name in sorted(files)]
    try:
        for path in filter(Path.exists, paths):
            if _SIGNS[path.suffix].strip().encode() not in path.read_bytes():
                raise ConfigError(
                    f"{path} exists, and raysim did not write it. Move it, or choose another folder."
                )
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(f"{folder} cannot be written: {error}. Choose another folder.") from None
    for path in paths:
        with staged_file(path) as new:
            new.write_bytes(files[path.name])
    return paths
