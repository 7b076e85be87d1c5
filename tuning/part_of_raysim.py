"""Marks this folder as raysim's, since a user's own package may be called ``tuning`` too. It has no other job."""
