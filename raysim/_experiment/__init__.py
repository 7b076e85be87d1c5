"""An experiment (``Simulation``), its checks, stop rules and YAML, and its stored runs, result and exported model."""
