"""The parts of DP-SGD, which the backend "private" puts together (``_clients/backends/dpsgd.py``).

poisson_batch.py      what a local step has in place of a batch: the right to draw one, which is counted
batches_and_noise.py  Poisson batches and Gaussian noise, from keys
clipped_gradients.py  the sum of clipped gradients of single examples, in the fastest way that suits the network
"""
