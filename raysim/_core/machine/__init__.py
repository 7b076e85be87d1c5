"""The process and its libraries: cores, memory, imports, and the private names of torch."""
