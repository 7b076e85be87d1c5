"""What a data set holds, in a form that can be compared."""

import numpy as np


def content(data):
    """All of a data set, as plain values."""
    arrays = (data.x_train, data.y_train, data.x_test, data.y_test, data.groups)
    return (
        [None if array is None else np.asarray(array).tolist() for array in arrays],
        data.outputs,
        {**data.notes, "usage": None},  # it counts the bytes and white space of each form
    )
