"""Studies whose runs end by stop rules: after which rounds is said, and curves are means over the same rounds."""

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from tests.jobs.study.small import TEXT, made_up
from tests.tuning.parts import shown

STOP = "stop={client_updates: 8}"


@pytest.mark.slow
def test_a_study_says_after_which_rounds_its_runs_ended(tmp_path):
    told = []
    study = rs.Study.from_yaml(TEXT, [STOP], "s").run(tmp_path, tell=told.append)
    assert "(client updates reached 8 after round 2)" in told[0]
    assert all("(round 2)" in line for line in told[1:])
    assert study.table()["round"].tolist() == [2, 2]
    assert "communication rounds" in shown(study.printed())
    again = rs.Study.from_yaml(TEXT, [STOP], "s").run(tmp_path)  # only read
    assert again.table().equals(study.table())
    plain = rs.Study.from_yaml(TEXT, [], "s").run(None)
    assert "round" not in plain.table()


@pytest.mark.slow
def test_a_run_that_went_on_by_other_rules_is_no_run_of_the_study(tmp_path):
    study = rs.Study.from_yaml(TEXT, [STOP], "s").run(tmp_path)
    _, name, simulation = study.experiments()[0]
    rs.resume(tmp_path / name, simulation.replaced(stop=()))
    with pytest.raises(rs.ConfigError, match=r"stop.*--fresh"):
        study.run(tmp_path)


def test_with_conditions_rounds_have_a_table_of_their_own(tmp_path):
    text = f"{TEXT}  conditions: {{a: {{}}, b: {{local.batch_size: 2}}}}\n"
    study = rs.Study.from_yaml(text, [STOP, "study.seeds=1"], "s").run(None)
    assert "s: final communication" in shown(study.printed())


def test_curves_are_means_over_the_same_rounds():
    def run(*rounds):
        return pd.DataFrame({"round": rounds, "loss": np.linspace(2, 1, len(rounds)), "bits_up": rounds})

    drawn = made_up({"a": [run(0, 5, 10, 13), run(0, 5, 10, 15)]}).plot()
    assert drawn.axes[0].get_lines()[0].get_xdata().tolist() == [0, 5, 10]
