"""What the coordinator measures between rounds: evaluations, probes, records and examples seen."""
