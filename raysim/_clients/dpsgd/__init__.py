"""The parts of DP-SGD, which the backend "private" puts together (``_clients/backends/dpsgd.py``).

poisson_batch.py      placeholders for a local step's batches, and the sampler that draws and counts them
batches_and_noise.py  Poisson batches and Gaussian noise, from random keys
clipped_gradients.py  the sum of clipped gradients of single examples, in the fastest way that suits the network
"""
