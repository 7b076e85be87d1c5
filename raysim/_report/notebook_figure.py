"""Figures that notebooks display; matplotlib's own are displayed only if pyplot made them."""

from __future__ import annotations

import io

from matplotlib.figure import Figure as Matplotlib


class Figure(Matplotlib):
    """A matplotlib figure without a window."""

    def png(self) -> bytes:
        """Return the figure as a PNG file."""
        file = io.BytesIO()
        self.savefig(file, format="png", dpi=100)
        return file.getvalue()

    def _repr_png_(self) -> bytes:
        return self.png()
