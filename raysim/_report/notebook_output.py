"""Output of notebooks: a cell's output that is updated in place, without widgets, and figures inside HTML."""

from __future__ import annotations

import base64
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raysim._report.notebook_figure import Figure


def in_notebook() -> bool:
    """Return whether this process is the kernel of a notebook."""
    ipython = sys.modules.get("IPython")
    shell = ipython.get_ipython() if ipython else None
    return getattr(shell, "kernel", None) is not None


class UpdatableCellOutput:
    """One output of the current cell, which each call replaces."""

    def __init__(self) -> None:
        self._handle: Any = None

    def show(self, html: str, text: str) -> None:
        """Replace the output.

        Args:
            html: the content for a notebook.
            text: the content for front ends without HTML, such as a terminal that is connected to the kernel.
        """
        from IPython.display import display

        content = {"text/html": html, "text/plain": text}
        if self._handle is None:
            self._handle = display(content, raw=True, display_id=True)
        else:
            self._handle.update(content, raw=True)


def image(figure: Figure, alt: str) -> str:
    """Return a figure as an HTML image with embedded data and alt text."""
    from html import escape

    data = base64.b64encode(figure.png()).decode()
    return f'<img alt="{escape(alt)}" style="max-width: 100%" src="data:image/png;base64,{data}">'
