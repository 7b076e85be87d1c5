"""What a sweep reports: its ranking, table, verdict and figures."""
