"""Figures of runs, clients and topologies."""
