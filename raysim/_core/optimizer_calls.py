"""Calls optimisers: built-in ones directly, and user-defined ones through an adapter that allows plain PyTorch style.

Each client's parameters are one row of a matrix, which ends with running statistics such as those of BatchNorm.
Optimiser state is also kept as tensors with one row per client, which raysim slices and saves. A user's optimiser sees
neither detail: it gets only the trained columns, and a state dictionary to which it may assign.

Shape letters: C clients, P all columns of a row, T trained columns.
"""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._core.common.map_nested_tensors import map_leaves, map_tensors
from raysim._core.common.ownership import is_built_in
from raysim._core.optimizer_interface import SHAPES, Coefficient, Optimizer, Rows, StepLoss
from raysim._core.plugin import ConfigError

NOT_KEPT = (
    "{optimizer} has state[{name!r}], which cannot be kept here. With Local.keep_state, at a server and in compiled "
    "steps, init must return every entry as a tensor with a row for each client, of its final shape and type. For a "
    "counter, return x_CP.new_zeros(len(x_CP), 1)."
)


class FreshState(dict[str, Tensor]):
    """Optimiser state that lasts for one local training only, and so may also hold values that are not per-client rows.

    Args:
        rows: the entries that are tensors with one row per client.
        others: for each ``owner``, the number of clients in its last step and its remaining entries.
        owner: the prefix of an optimiser that is nested in another one; "" for the outermost.
    """

    def __init__(self, rows: Rows, others: dict[str, tuple[int, dict[str, Any]]], owner: str = "") -> None:
        super().__init__(rows)
        self.others = others
        self.owner = owner


def is_user_optimizer(optimizer: Optimizer) -> bool:
    """Return whether an optimiser's class comes from outside raysim."""
    return not is_built_in(type(optimizer))


def optimizer_substate(state: Rows, rows: Rows, prefix: str = "") -> Rows:
    """Return ``rows`` as a state that shares the non-row entries of ``state``, for the optimiser with this prefix."""
    return FreshState(rows, state.others, state.owner + prefix) if isinstance(state, FreshState) else rows


def state_of_first_clients(state: Rows, number: int) -> Rows:
    """Return a view of the optimiser state of the first ``number`` clients."""
    return optimizer_substate(state, {name: rows[:number] for name, rows in state.items()})


def join_optimizer_states(by_prefix: dict[str, Rows]) -> Rows:
    """Return the states of several optimisers as one; ``optimizer_substate`` takes it apart."""
    joined = FreshState({}, {})
    for prefix, state in by_prefix.items():
        joined.update({prefix + name: rows for name, rows in state.items()})
        if isinstance(state, FreshState):
            joined.others |= {prefix + owner: entries for owner, entries in state.others.items()}
    return joined if joined.others else dict(joined)


def init_optimizer_state(optimizer: Optimizer, x_CP: Tensor) -> Rows:
    """Return the result of ``optimizer.init`` as tensors with one row per client, which share no memory."""
    if not is_user_optimizer(optimizer):
        return optimizer.init(x_CP)
    C, P = x_CP.shape
    optimizer, T = _drop_running_statistics(optimizer, P)
    rows = {}
    others = {}
    used_storages = {_storage_address(x_CP)}
    map_optimizer_tensors(optimizer, lambda field: used_storages.add(_storage_address(field)) or field)
    for name, value in optimizer.init(x_CP[:, :T].contiguous()).items():
        if isinstance(value, Tensor) and value.dim() > 1 and len(value) == 1:
            value = value.expand(C, *value.shape[1:])
        if not isinstance(value, Tensor) or value.shape[:1] != (C,):
            others[name] = map_tensors(Tensor.clone, value)
        elif T < P and value.shape == (C, T):
            rows[name] = F.pad(value, (0, P - T))
        else:
            rows[name] = (value.clone() if _storage_address(value) in used_storages else value).contiguous()
            used_storages.add(_storage_address(rows[name]))
    return FreshState(rows, {"": (C, others)})


def init_persistent_state(optimizer: Optimizer, x_CP: Tensor) -> Rows:
    """Return the initial optimiser state as ``init_optimizer_state`` does, for state that is kept from round to round.

    Raises:
        ConfigError: an entry is not a tensor with a row for each client.
    """
    state = init_optimizer_state(optimizer, x_CP)
    for _, others in state.others.values() if isinstance(state, FreshState) else ():
        _reject_unstorable_state(optimizer, others)
    return dict(state)


def state_size_per_client(optimizer: Optimizer, x_P: Tensor) -> int:
    """Return how many numbers an optimiser keeps for one client."""
    return sum(rows.numel() for rows in init_optimizer_state(optimizer, x_P.unsqueeze(0)).values())


def call_optimizer_update(
    optimizer: Optimizer, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient
) -> None:
    """Call ``optimizer.update``, and write the result into ``x_CP`` and ``state`` in place."""
    if not is_user_optimizer(optimizer):
        optimizer.update(x_CP, grad_CP, state, lr)
        return
    call = _UserStepArguments(optimizer, x_CP, state)
    grad_CT = grad_CP if call.x_CT is x_CP else grad_CP[:, : call.T].contiguous()
    x_CT = call.x_CT
    before = x_CT.clone() if torch.compiler.is_compiling() else x_CT._version  # no _version if compiled
    new_CT = call.optimizer.update(x_CT, grad_CT, call.entries, lr)
    # A returned tensor is taken as the new weights, unless the optimiser has already updated them in place.
    if isinstance(new_CT, Tensor) and new_CT.shape == x_CT.shape:
        if isinstance(before, Tensor):
            call.x_CT = torch.where((x_CT == before).all(), new_CT, x_CT)
        elif x_CT._version == before:
            call.x_CT = new_CT
    call.write_back(grad_CT)


def call_server_update(optimizer: Optimizer, x_1P: Tensor, grad_1P: Tensor, rows: Rows, lr: float) -> Rows:
    """Apply ``call_optimizer_update`` to the server's single row, and return the state, whose entries may change."""
    state = FreshState(rows, {})
    call_optimizer_update(optimizer, x_1P, grad_1P, state, lr)
    _, others = state.others.get("", (1, {}))
    is_row = lambda value: isinstance(value, Tensor) and value.shape[:1] == (1,)
    _reject_unstorable_state(optimizer, [name for name, value in others.items() if not is_row(value)])
    return rows | others


def call_optimizer_step(
    optimizer: Optimizer, objective: StepLoss, x_CP: Tensor, state: Rows, lr: Coefficient
) -> Tensor:
    """Call ``optimizer.step``, update ``x_CP`` and ``state`` in place, and return each client's loss, [C]."""
    if not is_user_optimizer(optimizer):
        return optimizer.step(objective, x_CP, state, lr)
    if type(optimizer).step is Optimizer.step:
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        call_optimizer_update(optimizer, x_CP, grad_CP, state, lr)
        return loss_C
    call = _UserStepArguments(optimizer, x_CP, state)
    loss_C = call.optimizer.step(
        _TrainedColumnsLoss(objective, x_CP[:, call.T :]), call.x_CT, call.entries, lr
    )
    call.write_back(call.x_CT)
    return x_CP.new_zeros(len(x_CP)) if loss_C is None else loss_C


def map_optimizer_tensors(optimizer: Any, change: Callable[[Tensor], Tensor]) -> Any:
    """Return a copy of an optimiser in which the tensors of its fields, and of inner optimisers, are changed."""

    def change_leaf(leaf: Any) -> Any:
        if isinstance(leaf, Optimizer):
            return map_optimizer_tensors(leaf, change)
        return change(leaf) if isinstance(leaf, Tensor) else leaf

    copied = object.__new__(type(optimizer))
    for name, value in vars(optimizer).items():
        vars(copied)[name] = value if name == SHAPES else map_leaves(change_leaf, value)
    return copied


def _drop_running_statistics(optimizer: Optimizer, P: int) -> tuple[Optimizer, int]:
    """Return the optimiser with running statistics cut off its tensor fields, and the number T of trained columns."""
    shapes = vars(optimizer).get(SHAPES)
    if shapes is None or not shapes.statistics:
        return optimizer, P
    T = sum(shape.numel() for shape in shapes.values())
    if T + shapes.statistics != P or _has_full_rows_in_closure(optimizer, P):
        return optimizer, P
    cut: list[Tensor] = []

    def cut_row(tensor: Tensor) -> Tensor:
        if tensor.shape[-1:] != (P,):
            return tensor
        cut.append(tensor)
        return tensor[..., :T]

    narrow = map_optimizer_tensors(optimizer, cut_row)
    return narrow if cut else optimizer, T


def _has_full_rows_in_closure(optimizer: Optimizer, P: int) -> bool:
    """Return whether the optimiser's closures hold tensors of width P. These cannot be cut, so it needs full rows."""
    for function in filter(inspect.isfunction, (*vars(type(optimizer)).values(), *vars(optimizer).values())):
        for cell in function.__closure__ or ():
            with contextlib.suppress(ValueError):  # a variable without a value yet
                if isinstance(cell.cell_contents, Tensor) and cell.cell_contents.shape[-1:] == (P,):
                    return True
    return False


def _reject_unstorable_state(optimizer: Optimizer, entries: Collection[str]) -> None:
    if entries:
        raise ConfigError(NOT_KEPT.format(optimizer=type(optimizer).__name__, name=next(iter(entries))))


def _track_key_lookups(method: Callable[..., Any]) -> Callable[..., Any]:
    def search(entries: _Entries, *arguments: Any) -> Any:
        entries.was_searched = True
        return method(entries, *arguments)

    return search


class _Entries(dict[str, Any]):
    """The state dictionary for one step, which records whether the optimiser checks which keys it has.

    If the optimiser never does, the entries that it adds are scratch values and need not be kept.
    """

    was_searched = False
    get = _track_key_lookups(dict.get)
    pop = _track_key_lookups(dict.pop)
    keys = _track_key_lookups(dict.keys)
    setdefault = _track_key_lookups(dict.setdefault)
    __contains__ = _track_key_lookups(dict.__contains__)
    __iter__ = _track_key_lookups(dict.__iter__)
    __len__ = _track_key_lookups(dict.__len__)
    __eq__ = _track_key_lookups(dict.__eq__)

    def __missing__(self, name: str) -> Any:
        self.was_searched = True
        raise KeyError(name)


class _UserStepArguments:
    """The trained columns and the state dictionary that a user's optimiser receives for one step."""

    def __init__(self, optimizer: Optimizer, x_CP: Tensor, state: Rows) -> None:
        C, P = x_CP.shape
        self.optimizer, self.T = _drop_running_statistics(optimizer, P)
        self._state = state
        self._place_CT = x_CP
        self._places = dict(state)
        self.x_CT = x_CP
        self.entries: dict[str, Any] = dict(state) if torch.compiler.is_compiling() else _Entries(state)
        if self.T < P:
            wide = {name: rows[:, : self.T] for name, rows in state.items() if rows.shape == x_CP.shape}
            self._place_CT = x_CP[:, : self.T]
            self._places |= wide
            self.x_CT = self._place_CT.contiguous()
            self.entries |= {name: rows.contiguous() for name, rows in wide.items()}
        if isinstance(state, FreshState):
            before, others = state.others.get(state.owner, (C, {}))
            if before > C:  # the last clients have finished
                others = map_tensors(lambda rows: rows[:C] if rows.shape[:1] == (before,) else rows, others)
            self.entries |= others

    def write_back(self, reused: Tensor) -> None:
        """Copy the step's results back into the rows. ``reused`` is a buffer that raysim will overwrite later."""
        assigned = {}
        others = {}
        for name, value in self.entries.items():
            target = self._places.get(name)
            if target is not None and value is target:
                continue
            if target is None or not _is_losslessly_assignable(value, target):
                others[name] = value
            else:  # the value may alias another entry, which is about to be overwritten
                assigned[name] = value.clone() if isinstance(value, Tensor) else value
        if not isinstance(self._state, FreshState):
            is_scratch = isinstance(self.entries, _Entries) and not self.entries.was_searched
            _reject_unstorable_state(
                self.optimizer, others.keys() & self._places.keys() if is_scratch else others
            )
        else:
            used_storages = (
                {_storage_address(rows) for rows in (reused, self._place_CT, *self._places.values())}
                if others
                else ()
            )
            others = map_tensors(
                lambda rows: rows.clone() if _storage_address(rows) in used_storages else rows, others
            )
            self._state.others[self._state.owner] = len(self.x_CT), others
        if self.x_CT is not self._place_CT:
            self._place_CT.copy_(self.x_CT)
        for name, value in assigned.items():
            self._places[name][...] = value


def _storage_address(tensor: Tensor) -> int:
    return tensor.untyped_storage().data_ptr() if tensor.layout == torch.strided else id(tensor)


def _is_losslessly_assignable(value: Any, place: Tensor) -> bool:
    """Return whether a value can be assigned to the tensor ``place`` without losing its shape or fractional part."""
    if not isinstance(value, (Tensor, int, float)):
        return False
    has_shape = not isinstance(value, Tensor) or value.shape in ((), place.shape)
    is_fraction = value.is_floating_point() if isinstance(value, Tensor) else isinstance(value, float)
    return has_shape and (place.is_floating_point() or not is_fraction)


@dataclass(frozen=True)
class _TrainedColumnsLoss:
    """Wraps a ``StepLoss`` so that it takes only the trained columns, and returns gradients as new tensors."""

    objective: StepLoss
    statistics_CS: Tensor

    def _append_running_statistics(self, x_CT: Tensor) -> Tensor:
        return torch.cat([x_CT, self.statistics_CS], 1) if self.statistics_CS.shape[1] else x_CT

    def value_and_grad(self, x_CP: Tensor) -> tuple[Tensor, Tensor]:
        loss_C, grad_CP = self.objective.value_and_grad(self._append_running_statistics(x_CP))
        return loss_C.clone(), grad_CP[:, : x_CP.shape[1]].clone()

    def value(self, x_CP: Tensor) -> Tensor:
        return self.objective.value(self._append_running_statistics(x_CP))

    def picked(self, index_A: Tensor) -> _TrainedColumnsLoss:
        return _TrainedColumnsLoss(self.objective.picked(index_A), self.statistics_CS[index_A])

    def key(self, purpose: str) -> Tensor:
        return self.objective.key(purpose)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.objective, name)
