"""All compressors, as the examples of each class."""

import raysim as rs
from raysim._experiment import config

c = rs.compressors

EXAMPLES = {cls: config.examples(cls) for cls in config.classes(c.Compressor).values()}
ALL = [example for examples in EXAMPLES.values() for example in examples]
RANDOM = (c.DPSign, c.Natural, c.QSGD, c.RandomK, c.StochasticSign, c.Ternary)


def innermost(compressor):
    """Return the compressor inside all wrappers."""
    while hasattr(compressor, "compressor"):
        compressor = compressor.compressor
    return compressor
