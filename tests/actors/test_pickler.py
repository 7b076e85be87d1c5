"""What other processes get of a script's classes."""

import dataclasses
import io
import pickle

from raysim._actors.pickler import Pickler


def test_the_fields_of_a_dataclass_keep_their_defaults_and_get_no_others():
    """A copy of ``dataclasses.MISSING`` counts as a default. Once that failed all trials of a script's rule."""

    @dataclasses.dataclass
    class Rule:
        required: float
        optional: float = 1.0

    file = io.BytesIO()
    Pickler(file, {}).dump(dataclasses.fields(Rule))
    required, optional = pickle.loads(file.getvalue())
    assert required.default is required.default_factory is dataclasses.MISSING
    assert (optional.default, optional.default_factory) == (1.0, dataclasses.MISSING)
