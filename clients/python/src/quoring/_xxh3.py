"""The hash XXH3 with 64 bits and the seed 0, for short inputs. Longer ones need a second algorithm."""

from __future__ import annotations

import struct

MAX_BYTES = 240

_SECRET = bytes.fromhex(
    "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221"
    "b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8"
    "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3"
)
"""As much of the algorithm's default secret as short inputs use."""
_KEYS = [int.from_bytes(_SECRET[at : at + 8], "little") for at in range(len(_SECRET) - 7)]
"""The 64 bits of the secret that begin at each of its bytes."""
_MASK = 2**64 - 1
_two_words = struct.Struct("<QQ").unpack_from


def _fold(left: int, right: int) -> int:
    product = left * right
    return (product ^ (product >> 64)) & _MASK


def _mix(data: bytes, at: int, key_at: int) -> int:
    low, high = _two_words(data, at)
    return _fold(low ^ _KEYS[key_at], high ^ _KEYS[key_at + 8])


def _avalanche(state: int) -> int:
    state &= _MASK
    state = (state ^ (state >> 37)) * 0x165667919E3779F9 & _MASK
    return state ^ (state >> 32)


def _up_to_3(data: bytes, size: int) -> int:
    if size:
        joined = data[size >> 1] << 24 | data[0] << 16 | size << 8 | data[-1]
        state = joined ^ ((_KEYS[0] ^ _KEYS[4]) & 0xFFFFFFFF)
    else:
        state = _KEYS[56] ^ _KEYS[64]
    state = (state ^ (state >> 33)) * 0xC2B2AE3D27D4EB4F & _MASK
    state = (state ^ (state >> 29)) * 0x165667B19E3779F9 & _MASK
    return state ^ (state >> 32)


def _up_to_8(data: bytes, size: int) -> int:
    state = int.from_bytes(data[-4:] + data[:4], "little") ^ _KEYS[8] ^ _KEYS[16]
    state ^= (state << 49 | state >> 15) ^ (state << 24 | state >> 40)
    state = state * 0x9FB21C651E98DF25 & _MASK
    state = (state ^ ((state >> 35) + size)) * 0x9FB21C651E98DF25 & _MASK
    return state ^ (state >> 28)


def _up_to_16(data: bytes, size: int) -> int:
    low = int.from_bytes(data[:8], "little") ^ _KEYS[24] ^ _KEYS[32]
    high = int.from_bytes(data[-8:], "little") ^ _KEYS[40] ^ _KEYS[48]
    swapped = int.from_bytes(low.to_bytes(8, "little"), "big")
    return _avalanche(size + swapped + high + _fold(low, high))


def xxh3(data: bytes) -> int:
    """Returns the hash of at most `MAX_BYTES`."""
    size = len(data)
    if size <= 16:
        return (_up_to_3 if size <= 3 else _up_to_8 if size <= 8 else _up_to_16)(data, size)
    state = size * 0x9E3779B185EBCA87
    if size <= 128:
        for at in range(0, (size + 1) // 2, 16):
            state += _mix(data, at, 2 * at) + _mix(data, size - 16 - at, 2 * at + 16)
        return _avalanche(state)
    state = _avalanche(state + sum(_mix(data, at, at) for at in range(0, 128, 16)))
    state += sum(_mix(data, at, at - 125) for at in range(128, size - 15, 16))
    return _avalanche(state + _mix(data, size - 16, 119))
