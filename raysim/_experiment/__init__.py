"""The description of an experiment, its YAML, its stored runs and its result."""
