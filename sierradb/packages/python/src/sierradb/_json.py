"""JSON for the types that msgspec knows, and for pydantic's models, which is never imported."""

from collections.abc import Callable
from typing import Any

import msgspec


def is_model(cls: Any) -> bool:
    return hasattr(cls, "model_validate_json")


def _encode_model(value: Any) -> msgspec.Raw:
    if not is_model(type(value)):
        raise TypeError(f"JSON cannot store an object of the class {type(value).__name__}")
    return msgspec.Raw(value.model_dump_json(by_alias=True, round_trip=True, warnings=False))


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
