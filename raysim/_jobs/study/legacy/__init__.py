"""Studies that earlier releases began."""
