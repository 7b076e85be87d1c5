"""Loops compiled by Numba, which train small networks for the form ``fused`` and read rows of files.

training.py     all local steps of some clients, or the sum of their gradients; steps.py takes one step of an optimiser
gradient.py     loss and gradient of the linear layers
front.py        dispatches to the layers before the linear ones
images.py       convolutions and pooling; stages.py describes their geometry as tables
tokens.py       embeddings
tiles.py        small matrix products with a fixed order of summation, and loads into the cache
arrays.py       addresses, views and copies
activations.py  activations and their derivatives
exponential.py  exp and log with the same bits on every CPU
file_rows.py    reads rows of a file
compile.py      decorators that compile once per machine; cache.py locates Numba's cache
"""
