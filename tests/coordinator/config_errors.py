"""Errors in the user's configuration."""

import pytest

import raysim as rs


def refused(words):
    """Expect a ConfigError whose text matches."""
    return pytest.raises(rs.ConfigError, match=words)
