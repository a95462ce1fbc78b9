"""Reads and writes the frames of AMQP 1.0, with the codec of Qpid Proton."""

import struct

from proton import Data, Described, ulong

CODES = {
    "open": 0x10,
    "begin": 0x11,
    "attach": 0x12,
    "flow": 0x13,
    "transfer": 0x14,
    "disposition": 0x15,
    "detach": 0x16,
    "end": 0x17,
    "close": 0x18,
    "error": 0x1D,
    "accepted": 0x24,
    "rejected": 0x25,
    "source": 0x28,
    "mechanisms": 0x40,
    "init": 0x41,
    "outcome": 0x44,
}
NAMES = {code: name for name, code in CODES.items()}
MOST_FIELDS = 14


def described(name, *fields):
    return Described(ulong(CODES[name]), list(fields))


def fields_of(value):
    """With None for the fields that the sender has left out."""
    return list(value.value) + [None] * (MOST_FIELDS - len(value.value))


def encode(value):
    data = Data()
    data.put_object(value)
    return bytes(data.encode())


def decode(encoded):
    """Returns the first value, and the bytes behind it."""
    data = Data()
    size = data.decode(encoded)
    data.rewind()
    data.next()
    return copied(data.get_object()), encoded[size:]


def copied(value):
    """Proton returns views of memory that it frees."""
    if isinstance(value, Described):
        return Described(value.descriptor, copied(value.value))
    if isinstance(value, list):
        return [copied(item) for item in value]
    if isinstance(value, dict):
        return {key: copied(item) for key, item in value.items()}
    return bytes(value) if isinstance(value, memoryview) else value


def sections(message):
    """The code and the value of each section of a message."""
    while message:
        section, message = decode(message)
        yield section.descriptor, section.value


def frame(channel, performative, payload=b"", is_sasl=False):
    body = encode(performative) + payload
    return struct.pack(">IBBH", len(body) + 8, 2, is_sasl, channel) + body


async def read_frame(reader):
    """Returns the channel, the name and the fields of the next frame that isn't empty, and its payload."""
    while True:
        size, offset, _, channel = struct.unpack(">IBBH", await reader.readexactly(8))
        body = (await reader.readexactly(size - 8))[offset * 4 - 8 :]
        if body:
            performative, payload = decode(body)
            return channel, NAMES[performative.descriptor], fields_of(performative), payload
