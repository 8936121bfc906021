"""A daemon refuses a job pack, ours or Disco's, with its own error, or reads a spec that lasts.

An accepted spec is written to the job's log, from which every voter must read the same.
"""

import asyncio
import json
import struct
from contextlib import suppress
from itertools import accumulate

import cbor2

from peerdisco import jobpack
from peerdisco.foreign import packs
from peerdisco.messages import JobSpec, RunOptions
from peerdisco.node.api.disco.jobs import _parse_and_adapt
from peerdisco.node.api.jobs.submissions import Submissions
from peerdisco.spec.job_options import DISCO_PACK
from peerdisco_common.codec import decode, encode
from peerdisco_common.rest.errors import BadRequest
from tests.fuzz.inputs import Choices, noise

SPEC = jobpack.new_spec(
    "words@1",
    jobpack.classic_stages(maps=True, reduces=True, partitions=2),
    {"owner": "me@here", "partitions": 2},
    inputs=(("tag://books",), ("http://a/1", "http://b/1")),
    origins=("", "one"),
    labels=(0, 1),
)
PACK = jobpack.build(SPEC, {"map": len, "params": {"a": 1}})
COMMON = {"prefix": "words", "owner": "me", "worker": "run", "scheduler": {"max_cores": 2}}
JOB_DICTS = {
    1: {**COMMON, "input": ["raw://a", ["/b", "/c"]], "nr_reduces": 2, "map?": 1, "reduce?": 1},
    2: {
        **COMMON,
        "pipeline": [["map", "split"], ["reduce", "group_label", True]],
        "inputs": [[0, 0, ["http://a/1", "http://b/1"]], "tag://books"],
        "save_results": True,
        "save_info": "ddfs",
    },
}
SUBMISSIONS = Submissions(lambda: 1e9, bytes, None)


def whole_pack(choices):
    data = choices.rest()
    check_ours(data)
    check_discos(data)


def any_header(choices):
    """With its right length, which a mutation would spoil."""
    check_ours(with_header(choices.rest()))


def changed_header(choices):
    header = cbor2.loads(header_of(PACK))
    for _ in range(1 + choices.below(3)):
        choices.replace_part(header, choices.tagged())
    check_ours(with_header(cbor2.dumps(header)))


def any_job_dict(choices):
    version = choices.among(packs.VERSIONS)
    job, _, rest = choices.rest().partition(b"\n")
    check_discos(disco_pack(version, job, *rest.partition(b"\n")[::2]))


def changed_job_dict(choices):
    version = choices.among(packs.VERSIONS)
    job = json.loads(json.dumps(JOB_DICTS[version]))
    for _ in range(1 + choices.below(3)):
        choices.replace_part(job, choices.value())
    text = json.dumps(job, default=lambda data: data.decode(errors="surrogateescape"))
    check_discos(disco_pack(version, text.encode(), b"{}", b""))


KINDS = (whole_pack, any_header, changed_header, any_job_dict, changed_job_dict)


def seeds():
    def seed(kind, data):
        return bytes([KINDS.index(kind)]) + data

    discos = packs.build_disco(JOB_DICTS[2], {"run": b"#!/bin/sh\n"}, {"NAME": "value"})
    assert SPEC == check_ours(PACK)
    assert check_discos(discos)
    yield from (seed(whole_pack, PACK), seed(whole_pack, discos), seed(any_header, header_of(PACK)))
    for option in ("value_sharing", "string_referencing"):
        yield seed(any_header, cbor2.dumps(cbor2.loads(header_of(PACK)), **{option: True}))
    for number, job in enumerate(JOB_DICTS.values()):
        parts = json.dumps(job).encode(), b'{"NAME":"value"}', packs.parse_disco(discos).home
        yield seed(any_job_dict, bytes([number]) + b"\n".join(parts))
    for kind in (changed_header, changed_job_dict):
        yield from (seed(kind, data) for data in noise(6, 60))


def check(data):
    choices = Choices(data)
    choices.among(KINDS)(choices)


def check_ours(data):
    """The spec, if the pack is accepted."""
    try:
        spec = read_spec(data)
    except jobpack.BadPack as error:
        encode(str(error))
        return None
    pack = jobpack.parse(data)
    assert repr(spec) == repr(decode(encode(spec), JobSpec))
    assert repr(spec) == repr(read_spec(jobpack.replace_spec(data, pack, spec)))
    assert repr(spec) == repr(jobpack.parse(data[: jobpack.header_end(data) + 1]).spec)
    with suppress(jobpack.BadPack):
        jobpack.payload(data)
    return spec


def check_discos(data):
    """Follows `DiscoJobs.submit`. The spec, if the pack is accepted."""
    try:
        pack = _parse_and_adapt(data)
        spec = SUBMISSIONS.disco_job(pack, pack.inputs, RunOptions(max_cores=pack.max_cores))
        ours = jobpack.build(spec, {DISCO_PACK: data})
    except (packs.BadDiscoPack, jobpack.BadPack, BadRequest) as error:
        encode(str(error))
        return None
    assert spec == read_spec(ours)
    assert data == jobpack.payload(ours).disco_pack
    return spec


def read_spec(data):
    return asyncio.run(jobpack.read_spec(data))


def header_of(pack):
    return pack[len(jobpack.MAGIC) + 4 : jobpack.header_end(pack)]


def with_header(header):
    payload = PACK[jobpack.header_end(PACK) :]
    return jobpack.MAGIC + struct.pack(">I", len(header)) + header + payload


def disco_pack(version, *parts):
    offsets = accumulate(map(len, parts), initial=packs.DICT_OFFSET)
    head = struct.pack(">HHIIII", packs.MAGIC, version, *offsets)
    return head.ljust(packs.DICT_OFFSET, b"\0") + b"".join(parts)
