"""A JSON object whose keys name the devices is the table that pandas wrote."""

import pandas as pd
import pytest

from raysim.devices.table_files import find_column, read_device_table


@pytest.mark.parametrize("orient", ["index", "columns"])
@pytest.mark.parametrize("names", [["pixel", "iphone"], list("vwxyz"), ["3", "7", "11"]])
def test_keys_name_the_devices(names, orient, tmp_path):
    frame = pd.DataFrame({"up_kbps": range(1, len(names) + 1), "down_kbps": 900, "battery": 0.5}, names)
    frame.to_json(tmp_path / "links.json", orient=orient)
    table = read_device_table(str(tmp_path / "links.json"))
    assert list(table.names) == names
    assert list(find_column(table.source, "up")) == list(frame["up_kbps"])
