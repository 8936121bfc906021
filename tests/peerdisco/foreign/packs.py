"""Disco's job packs, as clients in any language make them."""

import json
import struct
import zipfile
from io import BytesIO

MAPREDUCE = {
    "prefix": "wc",
    "owner": "ada@home",
    "worker": "./job",
    "input": [],
    "scheduler": {},
    "nr_reduces": 1,
    "map?": True,
    "reduce?": True,
}
PIPELINE = {"prefix": "wc", "owner": "ada@home", "worker": "./job", "scheduler": {}, "inputs": []}


def home(**files):
    """A zip of the worker's directory."""
    data = BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return data.getvalue()


def disco_pack(jobdict, worker="", *, version=1, jobenvs=None, magic=0xD5C0, **files):
    """A pack whose program is the script `worker`."""
    parts = [
        json.dumps(jobdict).encode(),
        json.dumps(jobenvs or {}).encode(),
        home(job=worker, **files),
        b"job data",
    ]
    offsets = [128]
    for part in parts[:-1]:
        offsets.append(offsets[-1] + len(part))
    return struct.pack(">HHIIII", magic, version, *offsets).ljust(128, b"\0") + b"".join(parts)
