"""Base class of all components of an experiment: frozen dataclasses that check their fields when they are built.

A component (``Plugin``) holds only numbers and other components, never running state. So it can be written to YAML,
compared, hashed and sent to another process. Pydantic checks the types of fields; the error messages are written here.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import itertools
import operator
import re
import types
import typing
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, ClassVar

from pydantic import ConfigDict, Field, InstanceOf, TypeAdapter, ValidationError

from raysim._core.common import name_hints, yaml_mistake_hints
from raysim._core.common.auto_values import AUTO, Auto, unmarked
from raysim._core.common.ownership import is_built_in
from raysim._core.traits import prevent_traits_as_defaults
from raysim._core.value_conversion import LEVELS, NotPlain, plain

Positive = Annotated[float, Field(gt=0, allow_inf_nan=False)]
NonNegative = Annotated[float, Field(ge=0, allow_inf_nan=False)]
Probability = Annotated[float, Field(ge=0, le=1)]
BelowOne = Annotated[float, Field(ge=0, lt=1)]
Count = Annotated[int, Field(ge=1)]
CountOrZero = Annotated[int, Field(ge=0)]
P = typing.TypeVar("P", bound="Plugin")
_PLAIN = (int, float, str, tuple, list, dict, type(None))
_FIRST = 6  # entries of a long list to show in a repr


class ConfigError(ValueError):
    """Raised for an experiment that cannot run as written. The message gives the field, its value and the fix."""

    is_about_input = True


class MissingMethod(ConfigError, NotImplementedError):
    """Raised by a base class for a method that a component must define."""

    @classmethod
    def of(cls, component: object, method: str) -> MissingMethod:
        """Return the error, with the signature that the base class gives the method."""
        owner = next(base for base in reversed(type(component).__mro__) if method in vars(base))
        arguments = ", ".join(inspect.signature(vars(owner)[method]).parameters)
        return cls(
            f"{type(component).__name__} has no method {method}, which every {owner.__name__} needs. Write "
            f"def {method}({arguments}); help({owner.__name__}.{method}) says what it returns."
        )


class DataError(RuntimeError):
    """Raised for data that cannot be read. The message lists the missing files and how to get them."""

    is_about_input = True


class _EmptyFieldsDescriptor:
    """Lets ``dataclasses.fields`` return no fields for instances of classes without ``@dataclass``.

    Classes do not have the attribute, or ``@dataclass`` would take this base for a dataclass.
    """

    def __get__(self, part: Plugin | None, cls: type) -> dict[str, dataclasses.Field[Any]]:
        if part is None:
            raise AttributeError("__dataclass_fields__")
        return {}


class Plugin:
    """Base class of all components. Subclasses are ``@dataclass(frozen=True)``, and check their values when built.

    A component without fields does not need the decorator.
    """

    __dataclass_fields__ = _EmptyFieldsDescriptor()

    example_fields: ClassVar[tuple[Mapping[str, Any], ...]] = ({},)
    """Fields of small instances, as in YAML, for the tests of its kind. The first one is the typical use."""

    tuned_fields: ClassVar[dict[str, Any]] = {}
    """The hyperparameters that a tuned study tunes, each with its scale: "log", "linear", or "complement" for the
    logarithm of 1 - x; or with a space as in a sweep. An optimiser's ``lr`` needs no entry. Nor do
    ``lr``, ``learning_rate`` and names such as ``head_lr`` of a torch optimiser, a scheduler or a training function. A
    scheduler's ``max_lr`` takes the place of the optimiser's rate."""

    neutral_values: ClassVar[dict[str, Any]] = {}
    """The values of tuned hyperparameters with which the component is a simpler method, such as ``{"lr": 1.0}`` for a
    server's step. Tuning tries them. A hyperparameter without an entry has the neutral value 0 if it allows that,
    except that a ``server_lr`` has 1 and other learning rates have none. An entry of None means that it has no neutral
    value."""

    other_names: ClassVar[dict[str, str]] = {}
    """Aliases of fields: maps each alias to the name of its field."""

    def __post_init__(self) -> None:
        """Check every field against its annotation, then call ``check`` for conditions on several fields."""
        cls = type(self)
        for name in _field_type_adapters(cls):
            value = validate_field_value(cls, name, getattr(self, name), f"{cls.__name__}.{name}")
            object.__setattr__(self, name, value)
        if _is_nested_deeper_than(self, LEVELS):
            raise ConfigError(f"{type(self).__name__} holds plug-ins nested deeper than {LEVELS} levels.")
        self.check()

    def __init_subclass__(cls, **options: Any) -> None:
        """Give subclasses the ``__repr__`` below, in place of the one that ``@dataclass`` would write."""
        super().__init_subclass__(**options)
        prevent_traits_as_defaults(cls)
        if "__repr__" not in vars(cls):
            cls.__repr__ = Plugin.__repr__

    def __repr__(self) -> str:
        fields = dataclasses.fields(self)  # type: ignore[arg-type]  # every subclass is a dataclass, its base alone is not
        given = (f"{f.name}={briefly(getattr(self, f.name))}" for f in fields if f.repr)
        return f"{type(self).__qualname__}({', '.join(given)})"

    def __eq__(self, other: object) -> bool:
        """Compare fields, as dataclasses do; used by classes without ``@dataclass``."""
        return type(self) is type(other) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash(type(self))

    def check(self) -> None:
        """Raise ConfigError if fields are valid alone but not together."""

    def conflicts_in(self, experiment: Any) -> Iterator[str]:
        """Yield the reasons why it cannot run in this ``Simulation``. The first is raised as a ConfigError."""
        yield from ()

    def unused_fields(self, experiment: Any) -> Iterator[tuple[str, str]]:
        """Yield the name of each field without effect in this ``Simulation``, and the reason.

        A run warns of those that differ from their defaults.
        """
        yield from ()

    def warnings_in(self, experiment: Any) -> Iterator[str]:
        """Yield other warnings about its use in this ``Simulation``, for the start of a run."""
        yield from ()


def with_field_aliases(cls: type[P]) -> type[P]:
    """Decorate a component's class so that the aliases in ``other_names`` work as keyword arguments and attributes."""
    initialise = cls.__init__

    @functools.wraps(initialise)
    def renaming(self: P, *given: Any, **named: Any) -> None:
        initialise(self, *given, **{cls.other_names.get(name, name): value for name, value in named.items()})

    cls.__init__ = renaming
    for other, name in cls.other_names.items():
        setattr(cls, other, property(operator.attrgetter(name)))
    return cls


def _is_nested_deeper_than(plugin: Plugin, levels: int) -> bool:
    values = (v for value in vars(plugin).values() for v in (value if isinstance(value, tuple) else (value,)))
    return any(
        levels == 0 or _is_nested_deeper_than(value, levels - 1)
        for value in values
        if isinstance(value, Plugin)
    )


class Opaque:
    """Marks a field that a text file cannot hold, such as an array or a function: ``Annotated[Callable, Opaque]``."""


def fields_of(cls: type) -> tuple[dataclasses.Field[Any], ...]:
    """Return the fields of a class in order; () if it is not a dataclass."""
    return dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()


def rebuilt_by_name(part: Plugin) -> bool:
    """Return whether a component can be built again from its fields, and so be written to a file.

    A class with its own ``__init__`` may depend on values that are not fields.
    """
    cls = type(part)
    maker = next(base for base in cls.__mro__ if "__init__" in vars(base))
    if dataclasses.is_dataclass(maker) and "__dataclass_fields__" in vars(maker):
        return True
    try:
        return cls(**{f.name: getattr(part, f.name) for f in fields_of(cls)}) == part
    except Exception:  # the user's code may raise anything
        return False


@functools.cache
def field_types(cls: type) -> dict[str, Any]:
    """Return the resolved annotations of a class's fields, with their constraints."""
    names = {f.name for f in fields_of(cls)}
    hints: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        # Annotations of fields alone: others may name what is imported only for type checkers.
        declared = {name: hint for name, hint in inspect.get_annotations(base).items() if name in names}
        bearer = type(base.__name__, (), {"__annotations__": declared, "__module__": base.__module__})
        hints |= typing.get_type_hints(bearer, include_extras=True)
    return {f.name: hints[f.name] for f in fields_of(cls)}


@functools.cache
def _field_type_adapters(cls: type) -> dict[str, tuple[TypeAdapter, bool]]:
    """Return for each field its pydantic adapter, and whether its value is exempt from conversion to plain Python."""
    return {
        name: (_build_type_adapter(hint), _is_opaque_annotation(hint))
        for name, hint in field_types(cls).items()
    }


def _is_opaque_annotation(hint: Any) -> bool:
    """Return whether a field is exempt from conversion: it is marked ``Opaque``, or has a type such as Tensor."""
    metadata = getattr(hint, "__metadata__", ())
    kinds = typing.get_args(hint)
    if Opaque in metadata:
        return True
    if hint is Any or typing.get_origin(hint) is typing.Literal:
        return False
    if kinds:
        return any(map(_is_opaque_annotation, kinds[:1] if metadata else kinds))
    return isinstance(hint, type) and not issubclass(hint, (*_PLAIN, Plugin))


def _build_type_adapter(hint: Any) -> TypeAdapter:
    if isinstance(hint, type) and issubclass(hint, Plugin):
        return TypeAdapter(_with_instance_checks(hint))  # pydantic accepts no configuration for these
    return TypeAdapter(_with_instance_checks(hint), config=ConfigDict(arbitrary_types_allowed=True))


def validate_field_value(cls: type, name: str, value: Any, where: str) -> Any:
    """Return a value converted for the field ``name`` of a class; see ``checked``."""
    adapter, is_opaque = _field_type_adapters(cls)[name]
    default = getattr(cls, name, None)
    if isinstance(default, Auto) and isinstance(value, str) and value == AUTO:
        return default
    if isinstance(value, Auto):
        plain_value = checked(where, adapter, unmarked(value))
        return value if isinstance(default, Auto) else plain_value
    return _validate_value(where, adapter, value) if is_opaque else checked(where, adapter, value)


def checked(where: str, adapter: TypeAdapter, value: Any) -> Any:
    """Return a value converted for its field: lists to tuples, numpy scalars to numbers.

    Args:
        where: the field's name, for messages.
        adapter: the pydantic adapter that checks its type.
        value: the given value.

    Raises:
        ConfigError: the value does not fit.
    """
    if isinstance(value, type) and issubclass(value, Plugin) and _is_concrete_component(value):
        with contextlib.suppress(TypeError):  # a required field
            value = value()
    try:
        value = plain(value)
    except NotPlain as error:
        inside = ".".join([where, *error.path])
        raise ConfigError(f"{inside} {error}, got {shown(error.value)}.") from None
    return _validate_value(where, adapter, value)


def _is_concrete_component(cls: type[Plugin]) -> bool:
    """Return whether a component class can be instantiated, unlike abstract bases such as ``Optimizer``."""
    return dataclasses.is_dataclass(cls) or not is_built_in(cls)


def _validate_value(where: str, adapter: TypeAdapter, value: Any) -> Any:
    if isinstance(value, list):
        value = tuple(value)
    try:
        return adapter.validate_python(value, strict=True)
    except ValidationError as error:
        with contextlib.suppress(ValidationError):  # the quantised spaces of Ray Tune draw 16.0 for 16
            return adapter.validate_python(_whole_floats_to_int(value), strict=True)
        if isinstance(value, (str, Plugin)) and any(e["type"] == "tuple_type" for e in error.errors()):
            try:  # a single entry needs no list
                return _validate_value(where, adapter, (value,))
            except ConfigError:
                if isinstance(value, Plugin):
                    raise
        cure = (
            " In YAML a text that looks like this needs quotes."
            if _is_unquoted_yaml_string(error, value)
            else ""
        )
        field = where.rpartition(".")[2]
        if "is_instance_of" in str(error):
            cure = _non_component_hint(field, value) or cure
        cure = (
            yaml_mistake_hints.hint_for_rejected_value(field, value, [e["type"] for e in error.errors()])
            or cure
        )
        raise ConfigError(f"{where} {_validation_error_clause(error)}, got {shown(value)}.{cure}") from None


def _whole_floats_to_int(value: Any) -> Any:
    if isinstance(value, tuple):
        return tuple(map(_whole_floats_to_int, value))
    return int(value) if type(value) is float and value.is_integer() and abs(value) < 2**53 else value


def _non_component_hint(field: str, value: Any) -> str:
    """Return advice, with a leading space, for a value given where a component is expected; "" if there is none."""
    if type(value) is str and (homes := name_hints.matching_class_paths(value)):
        return f" In Python, write {' or '.join(f'{home}(...)' for home in homes)}."
    if field == "topology" and (hasattr(value, "edges") or isinstance(value, (tuple, str))):
        return " For a graph, its edges or their file, write rs.topologies.Graph(...)."
    example = "" if field == "lr" else name_hints.field_example_hint(field, python=True).strip()
    if type(value) is str or hasattr(value, "__dict__"):
        advice = (
            "Use one of raysim's components, which `raysim describe` lists, or an object of your own class."
        )
        return f" {advice} {example}".rstrip()
    return example and f" {example}"


def _is_unquoted_yaml_string(error: ValidationError, value: Any) -> bool:
    """Return whether text was expected and YAML read ``no`` or ``12`` as a boolean or number."""
    return isinstance(value, (bool, int, float)) and any(e["type"] == "string_type" for e in error.errors())


def shown(value: Any) -> str:
    """Return a value for an error message, on one line of at most 80 characters."""
    try:
        text = re.sub(r"\bnp\.\w+\(([^()]*)\)", r"\1", repr(value).replace("\n", " "))  # np.int64(65)
    except Exception:  # infinite nesting, thousands of digits, an error in __repr__
        text = f"a value of type {type(value).__name__}"
    return text if len(text) <= 80 else text[:77] + "..."


def briefly(value: Any) -> str:
    """Return a field's value for ``repr``: arrays by type and shape, long lists by their first entries."""
    if hasattr(value, "dtype") and hasattr(value, "shape"):
        return f"<{str(value.dtype).removeprefix('torch.')} {list(value.shape)}>"
    if isinstance(value, (tuple, list, dict)) and len(value) > _FIRST:
        first = ", ".join(map(briefly, itertools.islice(value, _FIRST)))
        return f"<{len(value):,} entries: {first}, ...>"
    if isinstance(value, tuple):
        return f"({', '.join(map(briefly, value))}{',' if len(value) == 1 else ''})"
    return repr(value)


def _with_instance_checks(annotation: Any) -> Any:
    """Replace component classes by instance checks: pydantic would rebuild dataclasses field by field."""
    if isinstance(annotation, type) and issubclass(annotation, Plugin):
        return InstanceOf[annotation]
    origin = typing.get_origin(annotation)
    args = typing.get_args(annotation)
    if origin in (typing.Union, types.UnionType):
        return typing.Union[tuple(_with_instance_checks(a) for a in args)]  # noqa: UP007 (built at run time)
    if origin is tuple:
        return tuple[tuple(a if a is ... else _with_instance_checks(a) for a in args)]
    return annotation


def _validation_error_clause(error: ValidationError) -> str:
    """Return pydantic's errors as one clause: "must be greater than 0", "must be number or Schedule"."""
    reasons = []
    ours = [e for e in error.errors() if e["type"] == "value_error"]  # raysim's validators say it all
    for e in ours or error.errors():
        message = (
            e["msg"]
            .removeprefix("Value error, ")
            .removeprefix("Input should be ")
            .removeprefix("a valid ")
            .removeprefix("an instance of ")
        )
        message = "a list" if message == "tuple" else message
        if message not in reasons:
            reasons.append(message)
    return "must be " + " or ".join(reasons)


def summary(cls: type) -> str:
    """Return the first paragraph of a class's docstring."""
    return (cls.__doc__ or "").strip().split("\n\n")[0].replace("\n", " ").strip()


def paper(cls: type) -> str:
    """Return the docstring's "Paper:" paragraph on one line, or ""."""
    for paragraph in (cls.__doc__ or "").split("\n\n"):
        lines = [line.strip() for line in paragraph.strip().splitlines()]
        if lines and lines[0].startswith("Paper:"):
            return " ".join(lines).removeprefix("Paper:").strip()
    return ""


def field_docs(cls: type) -> dict[str, str]:
    """Return the descriptions of fields in the docstring's "Args:" section (Google style)."""
    docs: dict[str, str] = {}
    doc = cls.__doc__ or ""
    if "Args:" not in doc:
        return docs
    body = doc.split("Args:\n", 1)[1].split("\n\n", 1)[0].rstrip().splitlines()
    indent = len(body[0]) - len(body[0].lstrip())
    name = ""
    for line in body:
        text = line.strip()
        if len(line) - len(line.lstrip()) == indent and ":" in text:
            name, text = text.split(":", 1)
            docs[name] = text.strip()
        elif name:
            docs[name] += " " + text
    return docs


class Schedule(Plugin):
    """A number that depends on the round, or on the local step."""

    @property
    def by_step(self) -> bool:
        """True if ``value`` takes the number of a local step, counted through all rounds, in place of the round."""
        return False

    def value(self, round: int) -> float:
        """Return the number for a round or step, counted from 0."""
        raise MissingMethod.of(self, "value")


Rate = typing.Union[Positive, Schedule]  # noqa: UP007 (an alias, evaluated on 3.10)
"""A learning rate: a positive number, or a schedule."""


def at_round(rate: float | Schedule, round: int) -> float:
    """Return the learning rate of a round."""
    return rate.value(round) if isinstance(rate, Schedule) else rate


def is_per_step_schedule(rate: object) -> bool:
    """Return whether a value is a schedule over local steps rather than rounds."""
    return isinstance(rate, Schedule) and rate.by_step


def find_schedules(part: Plugin, where: str = "") -> Iterator[tuple[str, Schedule]]:
    """Yield the schedules in a component and in all components inside it, with their dotted paths."""
    for field in fields_of(type(part)):
        value = getattr(part, field.name, None)
        path = f"{where}.{field.name}" if where else field.name
        entries = value if isinstance(value, tuple) and value and isinstance(value[0], Plugin) else ()
        for inner_path, inner in [(f"{path}.{i}", v) for i, v in enumerate(entries)] or [(path, value)]:
            if isinstance(inner, Schedule):
                yield inner_path, inner
            elif isinstance(inner, Plugin):
                yield from find_schedules(inner, inner_path)
