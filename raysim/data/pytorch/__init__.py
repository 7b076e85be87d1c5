"""The user's data sets and loaders of PyTorch."""
