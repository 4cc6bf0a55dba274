"""Argument checks. They run before a request is sent, because the server closes the connection on a malformed one.

Messages name the type of a wrong argument and never show its text, which could be a misplaced token.
"""

import math
import operator
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

from .errors import InvalidArgument, WrongType
from .interrupts import reraise_interrupt

_NAME_BYTES_MAX = 64
_TOKEN_BYTES_MAX = 15 << 10  # A hello takes at most 16 KiB.
_BYTES = (bytes, bytearray, memoryview)


def wrong_type(name: str, expected: str, value: object) -> WrongType:
    return WrongType(f"{name} must be {expected}, not {type(value).__name__}")


def integer(name: str, value: Any) -> int:
    if isinstance(value, Decimal) and value.is_finite() and value == value.to_integral_value():
        return int(value)  # Database drivers return NUMERIC columns as Decimal, which unlike float is exact.
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise wrong_type(name, "an int", value)
    return operator.index(value)


def unsigned(name: str, value: object, bits: int = 64) -> int:
    number = integer(name, value)
    if number >> bits:
        raise InvalidArgument(f"{name} must be between 0 and {2**bits - 1}")
    return number


def retries(value: object) -> None:
    if type(value) is not int and not isinstance(value, float):  # math.inf retries without a limit.
        integer("retries", value)


def flag(name: str, value: object, default: bool = False) -> bool:
    if value not in (False, True, None):
        raise wrong_type(name, "a bool", value)
    return default if value is None else bool(value)


def seconds(name: str, value: Any) -> float:
    """A time to wait. It may be negative, as the remainder of a deadline that has passed."""
    if isinstance(value, bool) or not hasattr(value, "__float__"):
        raise wrong_type(name, "a number of seconds", value)
    if value != value:
        raise InvalidArgument(f"{name} must be a number of seconds, not NaN")
    return float(max(min(value, 1e18), -1e18))


def positive_seconds(name: str, value: object) -> float:
    number = seconds(name, value)
    if number <= 0:
        raise InvalidArgument(f"{name} must be more than 0 seconds")
    return number


def milliseconds(name: str, value: object) -> int:
    """Seconds as the wire's milliseconds. Only 0 becomes 0, which can mean no limit."""
    number = seconds(name, value) * 1000
    if not 0 <= number < 2**64:
        raise InvalidArgument(f"{name} must be between 0 and {2**64 // 1000} seconds")
    return round(number) or math.ceil(number)


def utf8(name: str, value: object) -> bytes:
    if not isinstance(value, str):
        raise wrong_type(name, "a str", value)
    try:
        return value.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"{name} contains a surrogate, which UTF-8 cannot encode") from None


def _is_buffer(value: Any) -> bool:
    """Whether it is bytes-like, as an array is. NumPy's numbers and arrays of objects have buffers too, and do not count."""
    if isinstance(value, _BYTES):
        return True
    try:
        view = memoryview(value)
    except (TypeError, ValueError) as error:
        reraise_interrupt(error)
        return False
    return view.ndim > 0 and view.format != "O"


def key(value: Any, name: str = "key") -> bytes:
    """The bytes of a key, or of what is stored under it."""
    if type(value) is bytes:
        return value
    if type(value) is str and value.isascii():
        return value.encode()
    if isinstance(value, str):
        return utf8(f"a {name}", value)
    if _is_buffer(value) or hasattr(type(value), "__bytes__"):
        return bytes(value)
    several = name == "key" and isinstance(value, Iterable)
    advice = "pass one key in each call" if several else "encode it the same way in every program"
    raise WrongType(f"a {name} must be str or bytes, not {type(value).__name__}: {advice}")


def label(value: object) -> str:
    """The part of a label that the server keeps."""
    return utf8("label", value)[:_NAME_BYTES_MAX].decode(errors="ignore")


def store_name(value: str) -> str:
    size = len(utf8("a store name", value))
    if not 0 < size <= _NAME_BYTES_MAX:
        raise InvalidArgument(f"a store name must have 1 to {_NAME_BYTES_MAX} bytes, not {size}")
    return value


def store_id(value: object) -> bytes | None:
    if value is None:
        return None
    if not isinstance(value, _BYTES):
        raise wrong_type("store", "the 16 bytes of client.state().store", value)
    if len(bytes(value)) != 16:
        raise InvalidArgument("store must be the 16 bytes of client.state().store")
    return bytes(value)


def collection(name: str, value: object) -> list[Any]:
    if not isinstance(value, (list, tuple)) and (isinstance(value, (str, *_BYTES)) or not isinstance(value, Iterable)):
        raise wrong_type(name, "a list or another collection", value)
    return list(value)


def writes(value: object) -> dict[str, bytes]:
    if not isinstance(value, Mapping):
        raise wrong_type("writes", "a mapping from store names to bytes", value)
    for part in value.values():
        if not _is_buffer(part):
            raise wrong_type("the writes for a store", "bytes", part)
    return {store_name(name): bytes(part) for name, part in value.items()}


def function(value: object) -> None:
    if not callable(value):
        raise wrong_type("function", "callable", value)


def token(value: object) -> str:
    """A token without the whitespace and the byte-order mark (decoded as UTF-8 or as Latin-1) of the file it came from."""
    if value is None:
        return ""
    if not isinstance(value, str):
        raise wrong_type("token", "a str", value)
    value = value.removeprefix("\ufeff").removeprefix("\xef\xbb\xbf").strip()
    if "\0" in value:
        raise InvalidArgument("token contains NUL characters: if its file is UTF-16, read it with encoding='utf-16'")
    if not value.isprintable():
        raise InvalidArgument("token contains a line break or another unprintable character: pass the token alone")
    if len(value.encode()) > _TOKEN_BYTES_MAX:
        raise InvalidArgument(f"token is longer than {_TOKEN_BYTES_MAX} bytes: pass the token alone")
    return value
