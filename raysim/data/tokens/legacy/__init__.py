"""Texts as earlier releases read them."""
