"""The kinds of stages (layers). Each has a function that adds it to a program, and a forward and a backward kernel.

linear.py, convolution.py, pooling.py, normalisation.py, activations.py, dropout.py, softmax.py, embedding.py
depthwise.py          convolutions with one filter per channel
binary_operations.py  elementwise functions of two operands
data_movement.py      reorders data between two stages; branches, selections and concatenations
"""
