"""Converts the data of events, and the states in snapshots, to payloads and back."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from . import _json as json
from ._compare import data_change
from ._errors import Invalid
from ._log import Warnings
from ._pydantic import check_bytes

EventClasses = Iterable[type] | Mapping[str, type]


class Codec:
    """Stores registered classes as JSON. A subclass can change the format.

    The type of an event is the name of its class, or its key if `events` is a mapping.
    """

    def __init__(self, events: EventClasses = ()) -> None:
        self._types: dict[type, list[str]] = {}
        self._decoders: dict[str, Callable[[bytes], Any]] = {}
        self._warnings = Warnings()
        named = events.items() if isinstance(events, Mapping) else ((c.__name__, c) for c in events)
        for name, cls in named:
            if name in self._decoders:
                raise Invalid(f"two event classes are named {name}: pass a dict of unique names")
            try:
                self._decoders[name] = self.__decoder(cls)
            except (TypeError, NameError) as error:
                raise Invalid(f"the event class {name} cannot be stored: {error}") from error
            self._types.setdefault(cls, []).append(name)

    def __decoder(self, cls: type) -> Callable[[bytes], Any]:
        decoder = json.decoder(cls)
        try:
            check_bytes(cls)
        except TypeError as error:
            if type(self).decode is Codec.decode:
                raise
            problem = str(error)

            def refuse(_payload: bytes) -> Any:
                raise Invalid(problem)

            return refuse  # a subclass with another format never calls it
        return decoder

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
        payload = json.encode(data)
        # Dataclasses do not check their fields, and a wrong value would alter or fail every load.
        if change := data_change(data, decoder(payload), type):
            message = f"{change} when it is read back: make the value match its field's annotation"
            if change.is_loss:
                raise Invalid(message)
            self._warnings.once(f"{message}, and store times in UTC", type)
        return payload

    def decode(self, type: str, payload: bytes) -> Any:
        """Returns the data of an event, or None if its type is unknown."""
        decoder = self._decoders.get(type)
        return None if decoder is None else decoder(payload or b"{}")

    def encode_state(self, state_type: Any, state: Any) -> bytes:
        """Returns the payload of a snapshot."""
        return json.encode(state)

    def decode_state(self, state_type: Any, payload: bytes) -> Any:
        """Returns the state in a snapshot."""
        return json.decoder(state_type)(payload)
