"""The privacy that a run claims: its ε, and what withdraws it."""
