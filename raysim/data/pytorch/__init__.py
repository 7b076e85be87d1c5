"""Adapters for the user's PyTorch ``Dataset`` and ``DataLoader`` objects."""
