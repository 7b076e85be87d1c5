"""CPUs and GPUs of a Ray cluster: starting one, its capacity, reservations, and a survey of its nodes."""
