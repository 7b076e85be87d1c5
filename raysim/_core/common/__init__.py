"""Small shared helpers: hints for error messages, nested tensors, norms, metric names, and torch's losses."""
