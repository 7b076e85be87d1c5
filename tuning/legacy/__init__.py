"""Sweeps and searches of regimes in earlier formats."""
