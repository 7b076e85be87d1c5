"""Modules of a user."""

import importlib
import sys

import pytest

from raysim._core.user_code.import_paths import snapshot_user_imports


@pytest.fixture
def module(tmp_path, monkeypatch):
    """A function that writes the module ``users_module`` and imports a fresh copy."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def write(text):
        (tmp_path / "users_module.py").write_text(text)
        sys.modules.pop("users_module", None)
        importlib.invalidate_caches()
        return importlib.import_module("users_module")

    forget = snapshot_user_imports()
    yield write
    forget()
