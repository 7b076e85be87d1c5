"""Sends the variables of the user's modules, and sets those that differ after another process has imported them.

Pickling whole modules by value would fail at the first lock or open file, and would skip what an import does besides.
Variables that share an object travel in one pickle, so that they still share it.
"""

from __future__ import annotations

import contextlib
import dis
import enum
import functools
import hashlib
import io
import os
import pickle
import pkgutil
import re
import sys
import tempfile
import weakref
from collections.abc import Callable, Iterable
from multiprocessing.connection import Connection
from pathlib import PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType, NoneType
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.utils.data import DataLoader, Dataset

from raysim._actors.pickler import Pickler
from raysim._actors.snapshot.gpu_dependent_variables import find_gpu_dependent_names
from raysim._actors.snapshot.variable_paths import (
    CODE,
    Place,
    assign,
    entries,
    name_of,
    variable_value_at_path,
)
from raysim._core.files.job_input_cache import Changed, SizeLimitedWriter
from raysim._core.plugin import Plugin
from raysim._core.user_code.fingerprint import fingerprint
from raysim._core.user_code.import_paths import import_path_of, is_own, is_user_file
from raysim._core.user_code.source_snapshot import FrozenModuleSources

LARGEST = 256 << 20  # bytes of all variables that are sent; beyond that, only small ones are
SMALL = 1 << 16
MOST_OBJECTS = 1_000_000  # in a variable that is sent
_PLAIN = (NoneType, bool, int, float, str, bytes, tuple, frozenset, CodeType, ModuleType, *CODE)
_CONSTANT = (*_PLAIN, BuiltinFunctionType, np.dtype, PurePath, torch.device)
MOST_PLACES = 10_000
_COPIED = (torch.nn.Module, Dataset, DataLoader, Plugin, enum.Enum)
_HANDLES = (io.IOBase, Connection, weakref.finalize, np.memmap)  # their pickles would be something else


class _PickledVariableGroup(NamedTuple):
    """Variables that share objects: the digest of each, and the pickled list of their values."""

    digests: dict[Place, bytes]
    pickled: bytes


class ModuleVariables:
    """The variables of the imported modules among some sources, as they are now."""

    def __init__(self, sources: FrozenModuleSources) -> None:
        self._modules = sources.loaded
        self._machine = _process_specific_strings(self._modules)
        self._texts = tuple(sources.files[name][1] for name in self._modules)
        self._has_gpu = torch.cuda.is_available()
        self._groups: list[_PickledVariableGroup] = []
        self._unsent: dict[Place, tuple[str, bool]] = {}  # each with its mark, and whether it is large
        libraries = _library_object_import_paths()
        digests = self._digest_sendable_variables(sources, libraries)
        for places in _group_by_shared_objects(digests):
            file = io.BytesIO()
            _Sender(file, libraries).dump([variable_value_at_path(place) for place in places])
            self._groups.append(
                _PickledVariableGroup({place: digests[place].value for place in places}, file.getvalue())
            )
        self._digests = {place: digest.value for place, digest in digests.items()}  # in this process
        self._places = _paths_of_nested_objects(digests)

    def place_finder(self) -> Callable[[Any], Place | None]:
        """Return a function that gives the place of an object which all processes have there, and else None.

        An experiment refers to such an object by its place. A copy would change the result of ``mode is modes.FAST``.
        """
        places = {
            id(variable_value_at_path(place)): (place, variable) for place, variable in reversed(self._places)
        }
        libraries = functools.cache(_library_object_import_paths)

        @functools.cache
        def is_unchanged(variable: Place) -> bool:
            return (
                _Digest(variable_value_at_path(variable), libraries(), LARGEST).value
                == self._digests[variable]
            )

        def find(value: Any) -> Place | None:
            found = places.get(id(value))
            return found[0] if found and value is not None and is_unchanged(found[1]) else None

        return find

    def _digest_sendable_variables(
        self, sources: FrozenModuleSources, libraries: dict[int, str]
    ) -> dict[Place, _Digest]:
        """Return the digests of all that can be sent. Of other values the parts are tried."""
        digests = {}
        opened = set()
        room = LARGEST
        left: list[tuple[Place, Any]] = [
            ((module, name), value)
            for module in self._modules
            for name, value in entries(sys.modules.get(module)).items()
        ]
        for place, value in left:
            digest = _Digest(value, libraries, max(room, SMALL))
            is_code = (
                issubclass(type(value), CODE) and getattr(value, "__module__", place[0]) in self._modules
            )
            parts = entries(value) if is_code or not digest.value else {}
            if digest.value:
                digests[place] = digest
                room -= digest.size
            elif not is_code and place[1] in sources.used:
                self._unsent[place] = _unsent_value_signature(value), digest.is_large
            is_alias = len(place) == 2 and not is_code  # after an import, it may name another object
            if parts and (is_alias or id(value) not in opened):
                opened.add(id(value))
                left.extend(((*place, key), part) for key, part in parts.items())
        return digests

    def restore(self) -> list[str]:
        """Give this process's modules these values, and return the names of those that still differ.

        Raises:
            Changed: a function differs and cannot be replaced, or a variable that is too large to send.
        """
        unlike, unfilled = self._find_differing_unsent()
        libraries = _library_object_import_paths()
        for group in self._groups:
            places = [p for p in group.digests if p[0] in sys.modules and p[:2] not in unfilled]
            if all(
                _Digest(variable_value_at_path(place), libraries, LARGEST).value == group.digests[place]
                for place in places
            ):
                continue
            try:
                values = dict(zip(group.digests, _Receiver(io.BytesIO(group.pickled)).load(), strict=True))
            except Exception:  # from the objects' own code
                unlike += places
                continue
            unlike += [place for place in places if not self._try_set_variable(place, values[place])]
            self._digests |= {
                place: _Digest(variable_value_at_path(place), libraries, LARGEST).value for place in places
            }
        return sorted({name_of(place[:2]) for place in (*unlike, *unfilled)})

    def _find_differing_unsent(self) -> tuple[list[Place], set[Place]]:
        """Return the variables that differ, and those that may be caches, which must not be filled by half."""
        unlike = []
        unfilled = set()
        for place, (mark, is_large) in self._unsent.items():
            value = variable_value_at_path(place)
            if place[0] not in sys.modules or _unsent_value_signature(value) == mark:
                continue
            if value is None or (isinstance(value, (dict, list, set)) and not value):
                unfilled |= _variables_assigned_together(*place[:2])
            elif is_large:
                raise Changed(
                    f"{name_of(place)} is too large to send to other processes, and an import gives it another value "
                    "than the job began with. Let the module compute the same value each time, or pass it as an "
                    "argument. Finished runs are kept."
                )
            unlike.append(place)
        return unlike, unfilled

    def _try_set_variable(self, place: Place, value: Any) -> bool:
        """Set a variable, and return whether that was possible."""
        try:
            assign(variable_value_at_path(place[:-1]), place[-1], self._localise_value(place, value))
        except (AttributeError, LookupError, TypeError, ValueError):
            if isinstance(value, CodeType) and is_user_file(value.co_filename):
                raise Changed(
                    f"{name_of(place[:-1])} has changed since its import, in a way that other processes cannot "
                    "follow. Make the change in its file, and start the program again. Finished runs are kept."
                ) from None
            return False
        return True

    def _localise_value(self, place: Place, sent: Any) -> Any:
        """Return a value with this process's own device, id and folders, where its import has computed them."""
        own = variable_value_at_path(place)
        if type(own) is not type(sent) or isinstance(sent, (*CODE, ModuleType, tuple)):
            return sent
        if self._has_gpu != torch.cuda.is_available():
            if isinstance(sent, (torch.Tensor, torch.nn.Module)):
                like = own if isinstance(own, torch.Tensor) else next(own.parameters(), torch.empty(0))
                return sent.to(like.device)
            is_device = isinstance(sent, (str, torch.device)) and re.fullmatch(r"cpu|cuda(:\d+)?", str(sent))
            if is_device or (isinstance(sent, int) and place[-1] in find_gpu_dependent_names(self._texts)):
                return own
        if isinstance(sent, (int, str, PurePath)) and sent != own:
            return own if _is_same_up_to_machine(str(own), str(sent), self._machine, self._modules) else sent
        for key, part in entries(sent).items() if len(place) < 4 else ():
            if (fitting := self._localise_value((*place, key), part)) is not part:
                assign(sent, key, fitting)
        return sent


def _paths_of_nested_objects(variables: Iterable[Place]) -> list[tuple[Place, Place]]:
    """Return where the objects in some variables are, each with its variable. Runs copy networks and data anyway."""
    found: dict[int, tuple[Place, Place]] = {}
    left = [(place, place, variable_value_at_path(place)) for place in sorted(variables, key=len)]
    for place, variable, value in left:
        kind = type(value)
        is_dense = kind is np.ndarray or (kind is torch.Tensor and value.layout == torch.strided)
        is_large = issubclass(kind, (np.ndarray, torch.Tensor)) and not (is_dense and value.nbytes <= SMALL)
        if id(value) in found or is_large or issubclass(kind, _COPIED) or len(found) > MOST_PLACES:
            continue
        if not issubclass(kind, _CONSTANT):
            found[id(value)] = place, variable
        if kind is tuple or id(value) in found:
            left += [((*place, key), variable, part) for key, part in entries(value).items()]
    return list(found.values())


def _process_specific_strings(modules: list[str]) -> list[str]:
    """Return the texts in which processes rightly differ."""
    files = [PurePath(getattr(sys.modules.get(name), "__file__", None) or "") for name in modules]
    folders = [str(folder) for file in files for folder in (file.parent, file.parent.parent)]
    return [str(os.getpid()), os.uname().nodename, os.path.expanduser("~"), *folders]


def _is_same_up_to_machine(own: str, sent: str, theirs: list[str], modules: list[str]) -> bool:
    """Return whether two texts differ only in ``_process_specific_strings`` and in the names of temporary files."""
    pairs = {
        here: there
        for here, there in zip(_process_specific_strings(modules), theirs, strict=True)
        if len(here) > 1
    }
    pattern = "|".join(map(re.escape, sorted(pairs, key=len, reverse=True)))
    moved = re.sub(pattern, lambda match: pairs[match[0]], own)
    return re.sub(r"/tmp\w{8}\b", "/tmp", moved) == re.sub(r"/tmp\w{8}\b", "/tmp", sent)


def _variables_assigned_together(module: str, name: str) -> set[Place]:
    """Return a variable, and those that a function sets along with it, such as a flag that it is loaded."""
    names = {name}
    for value in vars(sys.modules[module]).values():
        if type(value) is FunctionType:
            stored = {each.argval for each in dis.get_instructions(value) if each.opname == "STORE_GLOBAL"}
            names |= stored if name in stored else set()
    return {(module, each) for each in names}


def _unsent_value_signature(value: Any) -> str:
    """Return what is compared of a value that is not sent."""
    if isinstance(value, np.memmap):
        return f"{os.path.basename(value.filename or '')} {value.shape}"
    if isinstance(value, tempfile.TemporaryDirectory):
        return "temporary"
    if isinstance(value, io.IOBase):
        return re.sub(r"\d+", "", os.path.basename(str(getattr(value, "name", ""))))
    return type(value).__qualname__ if entries(value) else fingerprint(value)  # its parts go one by one


def _group_by_shared_objects(digests: dict[Place, _Digest]) -> list[list[Place]]:
    """Return the variables in groups that have no object in common."""
    group_of = {place: [place] for place in digests}  # SciPy's DisjointSet takes half a second to import
    first: dict[int, Place] = {}
    for place, digest in digests.items():
        for other in {first.setdefault(number, place) for number in digest.objects}:
            if (joining := group_of[place]) is not (group := group_of[other]):
                group += joining
                group_of |= dict.fromkeys(joining, group)
    return [sorted(group, key=len) for place, group in group_of.items() if place == group[0]]


# ---- pickles ---------------------------------------------------------------------------------------------------------


def _library_object_import_paths() -> dict[int, str]:
    """Return import paths by id. A copy of ``os.environ`` or ``random.random`` would be cut off from its library."""
    return {
        id(value): f"{name}:{key}"
        for name, module in reversed(list(sys.modules.items()))
        if type(module) is ModuleType and not is_own(name.partition(".")[0])
        for key, value in list(vars(module).items())
        if key != "_" and not issubclass(type(value), _PLAIN)
    }


class _Sender(Pickler):
    def __init__(self, file: Any, libraries: dict[int, str]) -> None:
        super().__init__(file, {})
        self._libraries = libraries

    def persistent_id(self, obj: Any) -> Any:
        """Name an object of a library."""
        path = self._libraries.get(id(obj))
        return path if path and not is_own(type(obj).__module__) else None

    def reducer_override(self, obj: Any) -> Any:
        """Refuse handles. Let a module's lambdas and closures keep its variables, of which they would get copies."""
        if isinstance(obj, _HANDLES):
            raise pickle.PicklingError
        if isinstance(obj, FunctionType) and not import_path_of(obj):
            module = sys.modules.get(obj.__globals__.get("__name__", ""))
            if module and module.__name__ != "__main__" and vars(module) is obj.__globals__:
                names = ("__name__", "__qualname__", "__module__", "__defaults__", "__kwdefaults__")
                state = vars(obj), {name: getattr(obj, name) for name in names}
                return _make_function, (obj.__code__, module, obj.__closure__), state
        return super().reducer_override(obj)


def _make_function(code: CodeType, module: ModuleType, closure: Any) -> Callable[..., Any]:
    return FunctionType(code, vars(module), closure=closure)


class _Receiver(pickle.Unpickler):
    def persistent_load(self, pid: str) -> Any:
        """Return an object of a library."""
        return pkgutil.resolve_name(pid)


class _Digest(_Sender):
    """Pickles a value into a hash. Equal values seldom have different digests, and are then set without need.

    Attributes:
        value: the digest; empty if the value cannot be sent.
        size: the bytes of its pickle.
        is_large: its size is the reason for that.
        objects: by id, those in it that can change.
    """

    def __init__(self, value: Any, libraries: dict[int, str], room: int) -> None:
        hashed = hashlib.sha256()
        file = SizeLimitedWriter(hashed.update, room)
        super().__init__(file, libraries)
        self._room = room
        self._count = 0
        self.objects: dict[int, Any] = {}
        self.value = b""
        self.is_large = False
        try:
            self.dump(value)
            self.value = hashed.digest()
        except Exception as error:  # from the objects' own code
            self.is_large = isinstance(error, OverflowError)
        self.size = room - file.room
        self.clear_memo()

    def persistent_id(self, obj: Any) -> Any:
        """Note an object, and leave out what differs between equal ones."""
        self._count += 1
        kind = type(obj)
        is_tensor = kind in (torch.Tensor, torch.nn.Parameter) and obj.layout == torch.strided
        if self._count > MOST_OBJECTS or (is_tensor and obj.untyped_storage().nbytes() > self._room):
            raise OverflowError
        if kind is str:
            return sys.intern(obj)
        if kind is type and obj.__bases__ == (tuple,):  # cloudpickle may give a named tuple a random name
            return sys.intern(f"{obj.__module__}:{obj.__qualname__}")
        if kind is CodeType:
            return obj.co_code.hex(), repr(obj.co_names + obj.co_varnames), list(obj.co_consts)
        if kind is frozenset and all(type(each) is str for each in obj):
            return sorted(obj)
        path = super().persistent_id(obj)
        if path is None and not issubclass(kind, _CONSTANT):
            self.objects[id(obj)] = obj
        if is_tensor and obj.is_cpu and not vars(obj):  # torch would pickle its address
            with contextlib.suppress(TypeError, RuntimeError):  # NumPy lacks its type
                return kind, obj.requires_grad, obj.detach().numpy()
        return path
