"""A table of patients."""

import numpy as np
import pandas as pd


def patients(seed=0, **gaps):
    rng = np.random.default_rng(seed)
    frame = pd.DataFrame({"dose": rng.random(100), "ward": rng.choice(list("abc"), 100)})
    frame["site"] = rng.choice(["north", "south"], 100)
    frame["label"] = rng.choice(["ill", "well"], 100)
    for column, rows in gaps.items():
        frame.loc[rows, column] = None
    return frame
