"""Converts the data of events, and the states in snapshots, to payloads and back."""

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from ._errors import Invalid

EventClasses = Iterable[type] | Mapping[str, type]


class Codec:
    """Stores registered classes as JSON. A subclass can change the format or upgrade old events.

    The type of an event is the name of its class, or its key if `events` is a mapping.
    """

    def __init__(self, events: EventClasses = ()) -> None:
        self._types: dict[type, list[str]] = {}
        self._decoders: dict[str, msgspec.json.Decoder[Any]] = {}
        named = events.items() if isinstance(events, Mapping) else ((c.__name__, c) for c in events)
        for name, cls in named:
            if name in self._decoders:
                raise Invalid(f"two event classes are named {name}: pass a dict of unique names")
            try:
                self._decoders[name] = msgspec.json.Decoder(cls)
            except (TypeError, NameError) as error:
                raise Invalid(f"the event class {name} cannot be stored: {error}") from error
            self._types.setdefault(cls, []).append(name)

    def type_of(self, cls: type) -> str:
        """Returns the event type of a class."""
        names = self._types.get(cls)
        if names is None:
            if cls is dict:
                raise Invalid("a dict has no event type: use a dataclass from `events` of connect")
            raise Invalid(f"{cls.__name__} is not registered: add it to `events` of connect")
        if len(names) > 1:
            raise Invalid(f"{cls.__name__} has several event types: name one with `type`")
        return names[0]

    def encode(self, type: str, data: Any) -> bytes:
        """Returns the payload of an event."""
        decoder = self._decoders.get(type)
        if decoder is None:
            raise Invalid(f"{type} is not registered: add it to `events` of connect")
        payload = msgspec.json.encode(data)
        # Dataclasses do not check their fields, and a wrong value would fail every later load.
        decoder.decode(payload)
        return payload

    def decode(self, type: str, payload: bytes) -> Any:
        """Returns the data of an event, or None if its type is unknown."""
        decoder = self._decoders.get(type)
        return None if decoder is None else decoder.decode(payload or b"{}")

    def encode_state(self, state_type: Any, state: Any) -> bytes:
        """Returns the payload of a snapshot."""
        payload = msgspec.json.encode(state)
        advice = "annotate evolve with its exact return type"
        try:
            decoded = msgspec.json.decode(payload, type=state_type)
        except msgspec.ValidationError as error:
            raise Invalid(f"the state has an unexpected type ({error}): {advice}") from error
        if not _is_same(state, decoded):
            raise Invalid(f"JSON changes the state: {advice}")
        return payload

    def decode_state(self, state_type: Any, payload: bytes) -> Any:
        """Returns the state in a snapshot."""
        return msgspec.json.decode(payload, type=state_type)


def _is_same(left: Any, right: Any) -> bool:
    """Compares classes too: a Counter equals a dict, but `evolve` would notice the difference."""
    if type(left) is not type(right):
        return type(left) is int and type(right) is float and left == right
    if dataclasses.is_dataclass(left):
        names = {field.name for field in dataclasses.fields(left)}
        names.update(getattr(left, "__dict__", ()))
        return all(_is_same(getattr(left, name), getattr(right, name, None)) for name in names)
    if isinstance(left, dict):
        return _is_same(list(left.items()), list(right.items()))
    if isinstance(left, list | tuple):
        return len(left) == len(right) and all(map(_is_same, left, right))
    return bool(left == right)
