"""A run's differential privacy: the accounting of ε, and the detection of leaks that invalidate it."""
