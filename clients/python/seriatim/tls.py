"""Trusted certificates, and TLS without a socket: `ssl.SSLSocket` does not let one thread read while another sends."""

import codecs
import errno
import os
import ssl
import threading
from collections.abc import Callable

from . import arguments
from .errors import InvalidArgument
from .fork import without_fork
from .interrupts import reraise_interrupt

Tls = ssl.SSLContext | str | os.PathLike[str] | bool | None
"""A context, the path of a file with trusted certificates, or True for the system's certificates."""

_READ_BYTES = 1 << 16
_FILE_BYTES_MAX = 4 << 20
_LOCK_SECONDS_MAX = 1.0
_BEGIN = b"-----BEGIN CERTIFICATE-----"


def context(tls: Tls) -> ssl.SSLContext | None:
    if tls is None or isinstance(tls, bool):
        return ssl.create_default_context() if tls else None
    if isinstance(tls, (str, os.PathLike)):
        return _trust(os.path.expanduser(tls))
    if not hasattr(tls, "wrap_bio"):
        raise arguments.wrong_type("tls", "an ssl.SSLContext, the path of a CA file or a bool", tls)
    return tls


def _trust(path: str) -> ssl.SSLContext:
    """Loads a CA file. Errors never show its content, which could be a private key."""
    if "-----" in path or not path.isprintable():
        raise InvalidArgument("tls must be the path of a CA file, not its content")
    try:
        with open(path, "rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        reraise_interrupt(error)
        raise InvalidArgument(f"cannot read the CA file {path}: {error.strerror}") from None
    if len(data) > _FILE_BYTES_MAX:
        raise InvalidArgument(f"the CA file {path} is larger than {_FILE_BYTES_MAX >> 20} MiB: check the path")
    try:
        if data:  # Without any data the context would trust the system's certificates.
            # `ssl` takes bytes for DER, and text for PEM. That text must be ASCII, even in its comments.
            return ssl.create_default_context(cadata=data.decode("ascii", "ignore") if _BEGIN in data else data)
    except (ssl.SSLError, ValueError) as error:
        reraise_interrupt(error)
    raise InvalidArgument(f"the CA file {path} {_why_unusable(data)}")


def _why_unusable(data: bytes) -> str:
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "is UTF-16: save it as UTF-8"
    if _BEGIN in data:
        return "contains a certificate that is truncated or has lost its line breaks: copy the file again"
    if b"PRIVATE KEY-----" in data:
        return "contains a private key and no certificate"
    return "contains no valid certificate in PEM or DER format"


class Cipher:
    """The TLS state of one connection. Its lock is never held while a socket is waited for."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._received, self._to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = without_fork(lambda: context.wrap_bio(self._received, self._to_send, server_hostname=host))
        self._lock = threading.Lock()

    def handshake(self, received: bytes | None) -> bool:
        """Continues the handshake; True when it is complete. Send `output` afterwards, also after an error."""
        if received == b"":
            raise ConnectionError("the server closed the connection during the TLS handshake: check that it uses TLS")
        self._received.write(received or b"")
        try:
            without_fork(self._tls.do_handshake)
        except ssl.SSLWantReadError:
            return False
        return True

    def busy(self) -> bool:
        return self._lock.locked()

    def output(self) -> bytes:
        return self._to_send.read()

    def encrypt(self, data: bytes) -> bytes:
        return self._locked(self._encrypt, data)

    def decrypt(self, data: bytes) -> bytes:
        """The plaintext of all records that are complete."""
        return self._locked(self._decrypt, data)

    def _locked(self, function: Callable[[bytes], bytes], data: bytes) -> bytes:
        if not self._lock.acquire(timeout=_LOCK_SECONDS_MAX):
            raise OSError(errno.EBUSY, "an interrupted call holds the TLS state")
        try:
            return without_fork(function, data)
        finally:
            self._lock.release()

    def _encrypt(self, data: bytes) -> bytes:
        self._tls.write(data)
        return self._to_send.read()

    def _decrypt(self, data: bytes) -> bytes:
        parts = []
        self._received.write(data)
        try:
            while (self._received.pending or self._tls.pending()) and (part := self._tls.read(_READ_BYTES)):
                parts.append(part)
        except ssl.SSLWantReadError, ssl.SSLZeroReturnError:
            pass
        return b"".join(parts)
