"""Change ids: XXH3-64 with seed 0, which the standard library does not have.

Written after the specification of xxHash (https://github.com/Cyan4973/xxHash/blob/dev/doc/xxhash_spec.md). Where the module
`xxhash` is installed, it does the same some fifty times faster.
"""

import importlib
from collections.abc import Callable
from struct import Struct

from . import arguments

_SECRET = bytes.fromhex(
    "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221"
    "b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8"
    "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3c581a0fffa1363eb"
    "170ddd51b7f0da49d316552629d4689e2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e"
)
_64 = 0xFFFF_FFFF_FFFF_FFFF
_32 = 0xFFFF_FFFF
_P32_1, _P32_2, _P32_3 = 0x9E3779B1, 0x85EBCA77, 0xC2B2AE3D
_P64_1, _P64_2, _P64_3 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9
_P64_4, _P64_5 = 0x85EBCA77C2B2AE63, 0x27D4EB2F165667C5

_two = Struct("<2Q").unpack_from
_eight = Struct("<8Q").unpack_from

_STRIPE = 64
_STRIPES_IN_A_BLOCK = (len(_SECRET) - _STRIPE) // 8
_STRIPE_KEYS = [_eight(_SECRET, 8 * stripe) for stripe in range(_STRIPES_IN_A_BLOCK)]
_SCRAMBLE_KEYS = _eight(_SECRET, len(_SECRET) - _STRIPE)
_LAST_KEYS = _eight(_SECRET, len(_SECRET) - _STRIPE - 7)


def _u32(data: bytes, at: int) -> int:
    return int.from_bytes(data[at : at + 4], "little")


def _u64(data: bytes, at: int) -> int:
    return int.from_bytes(data[at : at + 8], "little")


_SHORT_KEY, _LOW_KEY, _HIGH_KEY = (_u64(_SECRET, at) ^ _u64(_SECRET, at + 8) for at in (8, 24, 40))


def _avalanche(h: int) -> int:
    h ^= h >> 37
    h = h * 0x165667919E3779F9 & _64
    return h ^ h >> 32


def _avalanche_64(h: int) -> int:
    """The avalanche step of XXH64, which the shortest inputs use."""
    h ^= h >> 33
    h = h * _P64_2 & _64
    h ^= h >> 29
    h = h * _P64_3 & _64
    return h ^ h >> 32


def _fold(a: int, b: int) -> int:
    product = a * b
    return product & _64 ^ product >> 64


def _mix(data: bytes, at: int, secret_at: int) -> int:
    low, high = _two(data, at)
    key_low, key_high = _two(_SECRET, secret_at)
    return _fold(low ^ key_low, high ^ key_high)


def _up_to_16(data: bytes) -> int:
    size = len(data)
    if size > 8:
        low = _u64(data, 0) ^ _LOW_KEY
        high = _u64(data, size - 8) ^ _HIGH_KEY
        swapped = int.from_bytes(low.to_bytes(8, "little"), "big")
        return _avalanche(size + swapped + high + _fold(low, high) & _64)
    if size > 3:
        h = _u32(data, size - 4) + (_u32(data, 0) << 32) ^ _SHORT_KEY
        h ^= (h << 49 | h >> 15) & _64 ^ (h << 24 | h >> 40) & _64
        h = h * 0x9FB21C651E98DF25 & _64
        h ^= (h >> 35) + size
        h = h * 0x9FB21C651E98DF25 & _64
        return h ^ h >> 28
    if size > 0:
        h = data[0] << 16 | data[size >> 1] << 24 | data[-1] | size << 8
        return _avalanche_64(h ^ _u32(_SECRET, 0) ^ _u32(_SECRET, 4))
    return _avalanche_64(_u64(_SECRET, 56) ^ _u64(_SECRET, 64))


def _up_to_128(data: bytes) -> int:
    size = len(data)
    h = size * _P64_1
    for step in range((size - 1) // 32 + 1):  # from both ends towards the middle
        h += _mix(data, 16 * step, 32 * step) + _mix(data, size - 16 * (step + 1), 32 * step + 16)
    return _avalanche(h & _64)


def _up_to_240(data: bytes) -> int:
    size = len(data)
    h = size * _P64_1
    for at in range(0, 128, 16):
        h += _mix(data, at, at)
    h = _avalanche(h & _64)
    for at in range(128, size - 15, 16):
        h += _mix(data, at, at - 128 + 3)
    return _avalanche(h + _mix(data, size - 16, 136 - 17) & _64)


def _accumulate(lanes: list[int], data: bytes, at: int, keys: tuple[int, ...]) -> None:
    for lane, value in enumerate(_eight(data, at)):
        keyed = value ^ keys[lane]
        lanes[lane ^ 1] += value
        lanes[lane] += (keyed & _32) * (keyed >> 32)


def _long(data: bytes) -> int:
    size = len(data)
    lanes = [_P32_3, _P64_1, _P64_2, _P64_3, _P64_4, _P32_2, _P64_5, _P32_1]
    stripes = (size - 1) // _STRIPE
    for stripe in range(stripes):
        _accumulate(lanes, data, _STRIPE * stripe, _STRIPE_KEYS[stripe % _STRIPES_IN_A_BLOCK])
        if (stripe + 1) % _STRIPES_IN_A_BLOCK == 0:
            for lane, key in enumerate(_SCRAMBLE_KEYS):
                value = lanes[lane] & _64
                lanes[lane] = (value ^ value >> 47 ^ key) * _P32_1 & _64
    _accumulate(lanes, data, size - _STRIPE, _LAST_KEYS)
    h = size * _P64_1
    for lane in range(0, 8, 2):
        low, high = _two(_SECRET, 11 + 8 * lane)
        h += _fold(lanes[lane] & _64 ^ low, lanes[lane + 1] & _64 ^ high)
    return _avalanche(h & _64)


def xxh3_64(data: bytes) -> int:
    """XXH3-64 of `data`, seed 0."""
    size = len(data)
    if size <= 16:
        return _up_to_16(data)
    if size <= 128:
        return _up_to_128(data)
    if size <= 240:
        return _up_to_240(data)
    return _long(data)


_fastest: Callable[[bytes], int] = xxh3_64
try:
    _fastest = importlib.import_module("xxhash").xxh3_64_intdigest
except ImportError:
    pass


def change_id(key: bytes | bytearray | memoryview | str) -> int:
    """The 64-bit hash that represents a key in a change set. A str is hashed as UTF-8."""
    return _fastest(key.encode() if type(key) is str and key.isascii() else arguments.key(key))


def adds_id(change: int) -> int:
    """The change ID that stands for the adds to the counter with this change ID."""
    return _fastest(change.to_bytes(8, "little") + b"+")
