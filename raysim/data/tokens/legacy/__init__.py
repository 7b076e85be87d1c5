"""Legacy readers of text, for resuming runs that older releases began."""
