"""The kinds of stages, each with a function that places it and a kernel for each pass.

linear.py, convolution.py, pooling.py, normalisation.py, activations.py, dropout.py, softmax.py, embedding.py
binary_operations.py  functions of two operands
data_movement.py      changes the order of numbers between two stages; branches, selections and concatenations
"""
