"""The definition of a sweep, its checks, and its execution."""
