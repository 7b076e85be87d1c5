"""Notices when the user's code changes a variable that it can reach."""

from __future__ import annotations

import contextlib
import operator
import pickle
import random
import zlib
from collections import deque
from types import FunctionType
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._core.common.ownership import is_built_in
from raysim._core.user_code.import_paths import is_own
from raysim._core.user_code.save_and_restore_variables import SavedVariables
from raysim._core.user_code.traversal import instance_attributes, is_user_class, slot_descriptors

SMALL = 1 << 18  # bytes of an array that is compared each time


class WatchedVariables(SavedVariables):
    """Saved variables that are quick to compare with their present values."""

    def __init__(self, parts: Any, with_code: bool = True) -> None:
        super().__init__(parts, with_code)
        of_raysim = (value for value in self.values if is_built_in(type(value)))
        caches = {id(getattr(value, "__dict__", None)) for value in of_raysim}
        self._holders = [
            value for value in self.values if id(value) not in caches and _value_and_children(value)
        ]
        self._arrays = [value for value in self.values if _change_token(value, is_thorough=False) is not None]
        self._objects = self._list_watched_objects()
        self._marks = {each: self._list_change_tokens(each) for each in (False, True)}

    def has_changed(self, is_thorough: bool = False) -> bool:
        """Return whether any has changed. Only a thorough comparison reads large arrays."""
        objects = self._list_watched_objects()
        if len(objects) != len(self._objects) or not all(map(operator.is_, objects, self._objects)):
            return True
        return self._list_change_tokens(is_thorough) != self._marks[is_thorough]

    def _list_watched_objects(self) -> list[Any]:
        objects = [space.get(name) for space, name in self.names]
        for holder in self._holders:
            objects += _value_and_children(holder)
        return objects

    def _list_change_tokens(self, is_thorough: bool) -> list[Any]:
        return [_change_token(value, is_thorough) for value in self._arrays]


def _value_and_children(value: Any) -> list[Any]:
    """Return a value and the objects in it, or nothing if those cannot be replaced."""
    if isinstance(value, dict):
        return [value, *value, *value.values()]
    if isinstance(value, (list, set, deque)):
        return [value, *value]
    if isinstance(value, type) and is_own(value.__module__):
        return [value, *(each for name, each in vars(value).items() if not name.startswith("__"))]
    if is_user_class(type(value)) and slot_descriptors(type(value)):
        return [value, *instance_attributes(value).values()]
    members = []
    for cell in (value.__closure__ or ()) if isinstance(value, FunctionType) else ():
        members.append(cell)
        with contextlib.suppress(ValueError):  # a variable without a value yet
            members.append(cell.cell_contents)
    return members


def _change_token(value: Any, is_thorough: bool) -> Any:
    """Return something that changes with an array or a random generator; None for other values."""
    if isinstance(value, (np.random.Generator, np.random.RandomState)) or type(value) is random.Random:
        return pickle.dumps(value)
    if isinstance(value, torch.Generator):
        return value.get_state().numpy().tobytes()
    if isinstance(value, Tensor) and value.layout == torch.strided:
        if not is_thorough and value.nbytes > SMALL:
            return value._version, value.data_ptr()
        value = value.detach().cpu().contiguous().view(-1).view(torch.uint8).numpy()
    if type(value) is np.ndarray:
        return zlib.crc32(value.tobytes()) if is_thorough or value.nbytes <= SMALL else 0
    return None
