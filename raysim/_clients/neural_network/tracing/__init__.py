"""Traces a network into stages: descriptions of its layers, which the backend ``fused`` trains with Numba.

layer_descriptions.py     the layers that compiled loops train, as sizes and positions
supported_functions.py    the table of torch's functions that have a stage
trace_forward.py          finds a network's stages by calling it, or names the layer that has none
traced_weight_offsets.py  the parameters and constants that they read
"""
