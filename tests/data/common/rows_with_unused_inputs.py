"""Rows of which a network does not read every input."""

import numpy as np
import pandas as pd


def rows(n):
    return pd.DataFrame({"a": np.sin(np.arange(n)), "b": np.cos(np.arange(n)), "y": np.arange(n) % 2})
