"""Tables of devices were once read by ``pandas.read_csv``. What it read must give the same columns."""

import contextlib

import numpy as np
import pandas as pd
import pytest

from raysim.devices.table_files import column_to_floats, find_column, read_device_table

PLAIN = "client,start,end\n0,1,2.5\n1,3,4\n2,5,6\n"
FILES = {
    "unquoted row names.csv": "client,start,end\nx,0,1,2.5\ny,1,3,4\n",
    "repeated row names.csv": "client,start,end\n0,0,1,2.5\n0,1,3,4\n",
    "two levels of row names.csv": "client,start,end\na,1,0,1,2.5\na,2,1,3,4\n",
    "row names and short rows.csv": "client,start,end\n7,0,1,2.5\n8,1\n9,2\n",
    "row names and one row.csv": "client,start,end\n7,0,1,2.5\n",
    # Not here: row names with a last column that is all empty. That is read as a separator after each row.
    "index.csv": ",client,start,end\n0,0,1,2.5\n1,1,3,4\n",
    "missing.csv": PLAIN + "3,None,None\n4,<NA>,<NA>\n5, NA, nan\n6\n",
    "signs.csv": "client,start,end\n+0,+1,2.\n1.0,.5,1E1\n",
    "notes.csv": 'client,start,end,note,note\n0,1,2,"a\nb",1 2 3 4 5 6\n1,3,4,5" wide,1 2 3 4 5 6\n',
    "column twice.csv": "client,start,end,client,end\n0,1,2,0,2\n1,3,4,1,4\n",
    **dict.fromkeys(["a.log", "a.json", "a.xls", "a"], PLAIN),
}


@pytest.mark.parametrize("name", FILES)
def test_the_same_columns(name, tmp_path):
    file = tmp_path / name
    file.write_text(FILES[name])
    right = pd.read_csv(file, skipinitialspace=True)
    # A missing name or a decimal comma makes such rows too.
    with (
        pytest.warns(UserWarning, match="name of a row") if "row names" in name else contextlib.nullcontext()
    ):
        source, client_n = (
            read_device_table(str(file)).source,
            read_device_table(str(file)).written_device_ids_n,
        )
    np.testing.assert_array_equal(client_n, right.client)
    for column in ("start", "end"):
        np.testing.assert_array_equal(
            column_to_floats(source, find_column(source, column), empty=True), right[column]
        )
