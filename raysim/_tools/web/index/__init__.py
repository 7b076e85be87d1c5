"""The runs below the served folder, updated while they run."""
