"""Compares a value with what comes back from its payload.

`==` is not enough: a Counter equals a dict, a time in a zone equals one with a fixed offset, and a
list equals its copy, but `evolve` would notice the difference. A path never names a key of a dict,
which could be personal data.
"""

import dataclasses
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from functools import lru_cache
from typing import Any, NamedTuple

from msgspec import Struct

from . import _json as json
from ._pydantic import is_model

_PLAIN = (str, int, bool, type(None))
_BYTES = (bytes, bytearray, memoryview)
_SETS = (set, frozenset)
_SEQUENCES = (list, tuple, deque)
_CONTAINERS = (dict, *_SETS, *_SEQUENCES)
_SETTINGS = ("maxlen", "default_factory")
_MISSING = object()

_Pairs = Iterable[tuple[str, Any, Any]]


class Change(NamedTuple):
    path: str
    effect: str
    is_loss: bool = True

    def __str__(self) -> str:
        return f"{self.path} {self.effect}"


def state_change(state: Any, decoded: Any) -> Change | None:
    """Returns a difference that `evolve` or the application could notice."""
    partners: dict[int, Any] = {}
    taken: set[int] = set()

    def compare(left: Any, right: Any) -> Change | None:
        if left is right:
            return None
        if type(left) is not type(right):
            return None if _is_widened(left, right) else _other_type(left, right)
        if type(left) in _PLAIN:
            return None if left == right else Change("", "changes its value")
        if _is_mutable(left):
            if id(left) in partners:
                if partners[id(left)] is right:
                    return None
                return Change("", "is in the state twice, and would become two objects")
            if id(right) in taken:
                return Change("", "would become the same object as another part of the state")
            partners[id(left)] = right
            taken.add(id(right))
        if isinstance(left, _CONTAINERS):
            if len(left) != len(right):
                return Change("", "loses items")
            if any(getattr(left, it, None) != getattr(right, it, None) for it in _SETTINGS):
                return Change("", "loses its maxlen or default_factory")
            pairs: _Pairs = _items(left, right)
        elif (names := _attributes(left)) is not None:
            pairs = _values(names, left, right)
        elif isinstance(left, datetime | time) and _zone(left) != _zone(right):
            return Change("", "loses its time zone")
        else:
            return _leaf_change(left, right)
        for step, *pair in pairs:
            if change := compare(*pair):
                return change._replace(path=step + change.path)
        return None

    change = compare(state, decoded)
    return change and change._replace(path="state" + change.path)


def data_change(given: Any, decoded: Any, name: str) -> Change | None:
    """Returns a loss of information if there is one, and otherwise a change of type."""
    if _is_plain_copy(given, decoded):
        return None
    change = _data_change(given, decoded, is_root=True)
    return change and change._replace(path=name + change.path)


def _is_plain_copy(left: Any, right: Any) -> bool:
    """A shortcut for the usual event, which takes half the time of the full comparison."""
    cls = type(left)
    if cls is not type(right):
        return False
    if cls in _PLAIN:
        return bool(left == right)
    if cls is list:
        return len(left) == len(right) and all(map(_is_plain_copy, left, right))
    if (names := _fields(_class(left))) is None or getattr(left, "__pydantic_private__", None):
        return False
    for name in names:
        if not _is_plain_copy(getattr(left, name, _MISSING), getattr(right, name, _MISSING)):
            return False
    return True


def _data_change(left: Any, right: Any, *, is_root: bool = False) -> Change | None:
    is_same_type = type(left) is type(right)
    if is_same_type and type(left) in _PLAIN:
        return None if left == right else Change("", "changes its value")
    if right is _MISSING:
        return Change("", "is left out")
    found = None if is_same_type else _other_type(left, right)._replace(is_loss=False)
    if (names := _fields(_class(left))) is not None:
        if found and isinstance(left, type(right)) and not is_root:
            return found._replace(is_loss=True)
        if isinstance(right, dict):  # the class may rename fields, or omit their defaults
            pairs: _Pairs = [
                (f".{it}", getattr(left, it), right[it]) for it in names if it in right
            ]
        elif isinstance(right, _SEQUENCES):  # msgspec can store a class as an array
            return found
        else:
            pairs = _values(names, left, right)
            if is_same_type and is_model(type(left)) and left.__pydantic_private__:
                is_kept = left.__pydantic_private__ == right.__pydantic_private__
                found = None if is_kept else Change("", "loses a private attribute", is_loss=False)
    elif isinstance(left, dict) and _fields(_class(right)) is not None:
        stored = json.decode(json.encode(right))  # has the names of renamed fields
        pairs = [("[…]", it, getattr(right, k, stored.get(k, _MISSING))) for k, it in left.items()]
    elif isinstance(left, _CONTAINERS):
        if not isinstance(right, dict if isinstance(left, dict) else (*_SETS, *_SEQUENCES)):
            return found
        if len(left) != len(right):
            return Change("", "loses items")
        pairs = _items(left, right, in_order=False)
    elif found:
        return None if _is_widened(left, right) else found._replace(is_loss=_is_lost(left, right))
    else:
        return _leaf_change(left, right)
    for step, first, second in pairs:
        if change := _data_change(first, second):
            change = change._replace(path=step + change.path)
            if change.is_loss:
                return change
            found = found or change
    return found


def _other_type(left: Any, right: Any) -> Change:
    if right is _MISSING:
        return Change("", "is left out")
    return Change("", f"changes its type from {type(left).__name__} to {type(right).__name__}")


def _is_widened(left: Any, right: Any) -> bool:
    return type(left) is int and type(right) is float and left == right


def _is_lost(left: Any, right: Any) -> bool:
    """Whether a value that comes back with another type has lost more than that type."""
    if isinstance(left, _BYTES) or isinstance(right, _BYTES):
        return not isinstance(left, str) and left != right
    if right is None:
        return True
    if isinstance(left, int | float | Decimal) and isinstance(right, int | float | Decimal):
        return left != right and Decimal(str(left)) != Decimal(str(right))
    if isinstance(left, str):
        return False
    text = json.encode(left)
    return text != json.encode(right) and text.decode() != right  # a key becomes a string


def _zone(value: datetime | time) -> tuple[object, ...]:
    return value.tzname(), getattr(value.tzinfo, "key", None)


def _leaf_change(left: Any, right: Any) -> Change | None:
    if isinstance(left, datetime | time):
        is_same = left.utcoffset() == right.utcoffset()
        if is_same := is_same and left.replace(tzinfo=None) == right.replace(tzinfo=None):
            offset = left.tzinfo and left.tzinfo.utcoffset(None)  # None if the offset can change
            if offset is None and (left.tzinfo, left.fold) != (right.tzinfo, right.fold):
                return Change("", "loses its time zone", is_loss=False)
    elif isinstance(left, Decimal):
        is_same = left.as_tuple() == right.as_tuple()
    elif isinstance(left, float):
        is_same = repr(left) == repr(right)
    else:
        is_same = True  # only a custom codec stores values that cannot be compared
        with suppress(TypeError, ValueError):
            is_same = _class(left).__eq__ is object.__eq__ or bool(left == right)
    return None if is_same else Change("", "changes its value")


def _items(left: Any, right: Any, *, in_order: bool = True) -> Iterator[tuple[str, Any, Any]]:
    if isinstance(left, dict):
        keys = list(right)
        if not in_order and left.keys() == right.keys():
            same = {key: key for key in right}
            keys = [same[key] for key in left]
        for (key, value), other in zip(left.items(), keys, strict=True):
            yield "[key]", key, other
            yield "[…]", value, right[other]
    elif isinstance(right, _SETS):
        equal = {item: item for item in right}
        by_text: dict[bytes, Any] = {}
        for item in left:
            try:
                other = equal[item]
            except (KeyError, TypeError):  # its type has changed, or it is compared by identity
                by_text = by_text or {_text(it): it for it in right}
                other = by_text.get(_text(item), _MISSING)
            yield "[…]", item, other
    else:
        for first, second in zip(left, right, strict=True):
            yield "[…]", first, second


def _text(item: object) -> bytes:
    """Returns what identifies an item of a set where `==` does not."""
    try:
        return json.encode(item)
    except TypeError:  # only a custom codec can store it
        return repr(getattr(item, "__dict__", None)).encode()


def _values(names: Iterable[str], left: Any, right: Any) -> _Pairs:
    return [
        (f".{name}", value, getattr(right, name, _MISSING))
        for name in names
        if (value := getattr(left, name, _MISSING)) is not _MISSING
    ]


def _class(value: object) -> Any:
    return type(value)


@lru_cache(maxsize=1024)
def _fields(cls: Any) -> tuple[str, ...] | None:
    """Returns the attributes that make up the value of a record, or None for other classes."""
    if dataclasses.is_dataclass(cls):
        # A field that is neither an argument nor compared is a cache.
        return tuple(it.name for it in dataclasses.fields(cls) if it.init or it.compare)
    if is_model(cls):
        return (*cls.model_fields, "__pydantic_extra__")
    if hasattr(cls, "__attrs_attrs__"):
        return tuple(it.name for it in cls.__attrs_attrs__)
    return getattr(cls, "__struct_fields__", None)


def _attributes(value: Any) -> list[str] | None:
    """Returns all attributes of an object, or None if only `==` can compare it."""
    cls = _class(value)
    names = _fields(cls)
    if names is None and (cls.__eq__ is not object.__eq__ or not hasattr(value, "__dict__")):
        return None
    every = getattr(cls, "__dataclass_fields__", ())
    return [*{*(names or ()), *every, *getattr(value, "__dict__", ()), "__pydantic_private__"}]


def _is_mutable(value: Any) -> bool:
    cls = _class(value)
    if dataclasses.is_dataclass(value) and not cls.__dataclass_params__.frozen:
        return True
    if isinstance(value, Struct):
        return not value.__struct_config__.frozen
    if is_model(cls):
        return not cls.model_config.get("frozen")
    has_attributes = hasattr(value, "__dict__") or _fields(cls) is not None
    return cls.__hash__ is None or (cls.__eq__ is object.__eq__ and has_attributes)
