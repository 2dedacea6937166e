"""JSON for the types that msgspec knows, and for pydantic's models, which is never imported."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec


def is_model(cls: Any) -> bool:
    return hasattr(cls, "model_validate_json")


def _encode_model(value: Any) -> msgspec.Raw:
    if not is_model(type(value)):
        raise TypeError(f"JSON cannot store an object of the class {type(value).__name__}")
    dump = partial(value.model_dump_json, by_alias=True, round_trip=True, warnings=False)
    every = dump()
    # A field that was not set must stay so, or a patch would clear it when it is read back.
    if "null" in every and (given := dump(exclude_unset=True)) != every:
        return msgspec.Raw(encode(_without_unset_nulls(decode(every), decode(given))))
    return msgspec.Raw(every)


def _without_unset_nulls(every: Any, given: Any) -> Any:
    """Keeps the other defaults, because the class or a factory may give other ones later."""
    if isinstance(every, dict) and isinstance(given, dict):
        kept = ((key, it) for key, it in every.items() if it is not None or key in given)
        return {key: _without_unset_nulls(it, given.get(key)) for key, it in kept}
    if isinstance(every, list) and isinstance(given, list) and len(every) == len(given):
        return list(map(_without_unset_nulls, every, given))
    return every


def _decode_model(cls: Any, payload: bytes) -> Any:
    try:
        return cls.model_validate_json(payload)
    except ValueError as error:
        found: Any = error
        problems = [f"{it['msg']} at `{'.'.join(map(str, it['loc']))}`" for it in found.errors()]
    # pydantic's own error would put the payload into logs.
    raise msgspec.ValidationError("; ".join(problems))


def _convert(cls: Any, value: Any) -> Any:
    return _decode_model(cls, encode(value)) if is_model(cls) else value


encode: Callable[[Any], bytes] = msgspec.json.Encoder(enc_hook=_encode_model).encode
decode: Callable[[bytes | str], Any] = msgspec.json.decode


def decoder(cls: Any) -> Callable[[bytes], Any]:
    """Raises TypeError or NameError if JSON cannot store this type."""
    if is_model(cls):
        return lambda payload: _decode_model(cls, payload)
    return msgspec.json.Decoder(cls, dec_hook=_convert).decode
