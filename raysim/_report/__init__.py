"""Reports of runs: progress, tables and figures."""
