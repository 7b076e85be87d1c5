"""Traces a network into stages: descriptions of its layers, which the backend ``fused`` trains with Numba.

stages.py                the layers that compiled loops train, as sizes and positions
stage_table.py           the table of torch's functions that have a stage
recording.py             finds a network's stages by calling it, or names the layer that has none
recorded_weights.py      the parameters and constants that they read
"""
