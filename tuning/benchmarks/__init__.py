"""Timings of sweeps, beside the same work in plain PyTorch and in JAX."""
