"""The options of `connect`, and the parser of addresses."""

import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, TypedDict
from urllib.parse import unquote, urlsplit

from ._codec import Codec, EventClasses
from ._errors import Invalid

_DEFAULT_PORT = 9090
# An invalid address is never quoted, because it can contain a password.
_BAD_ADDRESS = (
    "an address is invalid: use host:port or redis[s]://[user:password@]host:port, "
    "percent-encode the password, and pass several addresses as a list"
)


class Options(TypedDict, total=False):
    events: EventClasses
    codec: Codec
    username: str | None
    password: str | None
    ca_file: str | os.PathLike[str] | None
    certificate_file: str | os.PathLike[str] | None
    key_file: str | os.PathLike[str] | None
    database_id: str | None
    timeout: float
    route: bool | None


@dataclass(frozen=True, eq=False)
class Address:
    name: str
    is_tls: bool
    arguments: dict[str, Any] = field(repr=False)  # for a connection of redis-py


def parse_addresses(texts: str | Sequence[str], options: Options) -> list[Address]:
    if not texts:
        raise Invalid("there is no address: pass at least one, such as '127.0.0.1:9090'")
    tls = _tls_arguments(options)
    return [_parse(text, options, tls) for text in ([texts] if isinstance(texts, str) else texts)]


def _tls_arguments(options: Options) -> dict[str, str]:
    ca, key = options.get("ca_file"), options.get("key_file")
    certificate = options.get("certificate_file")
    if key and not certificate:
        raise Invalid("key_file needs certificate_file")
    # redis-py would report an unusable file as a failed connection, which is retried.
    try:
        if ca:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(ca)
        if certificate:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(certificate, key)
    except OSError as error:
        raise Invalid(f"failed to read ca_file, certificate_file or key_file: {error}") from error
    files = {"ssl_ca_certs": ca, "ssl_certfile": certificate, "ssl_keyfile": key}
    return {name: os.fspath(path) for name, path in files.items() if path}


def _parse(text: str, options: Options, tls: dict[str, str]) -> Address:
    try:
        url = urlsplit(text if "://" in text else f"{'rediss' if tls else 'redis'}://{text}")
        port = _DEFAULT_PORT if url.port is None else url.port
        host = (url.hostname or "").encode("idna").decode()
    except ValueError:
        raise Invalid(_BAD_ADDRESS) from None
    has_more = url.path not in ("", "/", "/0") or url.query or url.fragment
    if url.scheme not in ("redis", "rediss") or not host or has_more:
        raise Invalid(_BAD_ADDRESS)
    if tls and url.scheme == "redis":
        raise Invalid("a redis:// address would ignore the TLS files: use rediss://")
    arguments = {
        "host": host,
        "port": port,
        "username": unquote(url.username or "") or options.get("username"),
        "password": unquote(url.password or "") or options.get("password"),
        "protocol": 3,
        "driver_info": None,  # avoids CLIENT SETINFO, which a limited user is denied
        **tls,
    }
    return Address(f"{host}:{port}", url.scheme == "rediss", arguments)
