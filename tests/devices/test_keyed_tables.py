"""A JSON object whose keys name the devices is the table that pandas wrote."""

import pandas as pd
import pytest

from raysim.devices.table_files import column_of, table_of


@pytest.mark.parametrize("orient", ["index", "columns"])
@pytest.mark.parametrize("names", [["pixel", "iphone"], list("vwxyz"), ["3", "7", "11"]])
def test_keys_name_the_devices(names, orient, tmp_path):
    frame = pd.DataFrame({"up_kbps": range(1, len(names) + 1), "down_kbps": 900, "battery": 0.5}, names)
    frame.to_json(tmp_path / "links.json", orient=orient)
    table = table_of(str(tmp_path / "links.json"))
    assert list(table.names) == names
    assert list(column_of(table.source, "up")) == list(frame["up_kbps"])
