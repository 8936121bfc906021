#!/usr/bin/env python3
"""An external map and reduce: answers each record with itself, marked."""

import struct
import sys

source, target = sys.stdin.buffer, sys.stdout.buffer
params = source.read(int(source.readline())).decode()
mark = params.split()[3].encode()


def item():
    head = source.read(4)
    return source.read(struct.unpack("<I", head)[0]) if head else None


while (key := item()) is not None:
    value = mark + item()
    target.write(struct.pack("<I", 1))
    for part in (key, value):
        target.write(struct.pack("<I", len(part)) + part)
    target.flush()
