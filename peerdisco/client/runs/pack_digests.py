"""Hashes a ready-made job pack, so that a restarted run recognizes a pack that it has submitted.

A run can restart on a later release, whose messages have more fields. The digest therefore leaves
out every field that has its default value. Releases 0.8.0 and 0.9.0 hashed all the fields that they
knew, so their digests are computed as well.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import astuple, fields, replace

from peerdisco.messages import JobSpec
from peerdisco_common.codec import encode

DIGEST_CHARACTERS = 20

_FIELDS_IN_0_8 = {
    "Block": 5,
    "CallLimits": 16,
    "Cut": 4,
    "Decision": 4,
    "Environment": 6,
    "FileGroups": 6,
    "JobSpec": 41,
    "Library": 4,
    "PlanStep": 6,
    "Pruning": 4,
    "Recipe": 2,
    "Reuse": 7,
    "RunInfo": 7,
    "RunOptions": 15,
    "Side": 4,
    "Split": 4,
    "StageInput": 6,
    "StageSpec": 20,
    "TableChange": 13,
    "TableSnapshot": 4,
    "Wheel": 3,
}
"""How many fields of each message that release hashed. These numbers never change."""
_FIELDS_IN_0_9 = _FIELDS_IN_0_8 | {"Reuse": 9, "RunInfo": 8}


def list_digests(spec: JobSpec, payload: bytes) -> list[str]:
    """Return the digest of a pack, followed by the digests that 0.9.0 and 0.8.0 recorded for it."""
    same = replace(spec, name="", submitted_at=0.0, temporary_tag="")
    # The client derives these fields from the pack's other contents and from the cluster's state.
    essential = replace(same, is_plain_sql=False, is_small=False, is_small_sql=False, slices=None)
    essential = replace(essential, output_guard="")
    forms = [_omit_defaults(essential), _cut(same, _FIELDS_IN_0_9), _cut(same, _FIELDS_IN_0_8)]
    digests = (hashlib.sha256(encode(form) + payload).hexdigest() for form in forms)
    return [digest[:DIGEST_CHARACTERS] for digest in digests]


def _omit_defaults(value: object) -> object:
    """Convert each message within a value to the positions and values of its non-default fields."""
    if isinstance(value, Struct):
        pairs = enumerate(zip(fields(value), astuple(value), strict=True))
        return [(n, _omit_defaults(item)) for n, (field, item) in pairs if item != field.default]
    if isinstance(value, tuple):
        return [_omit_defaults(item) for item in value]
    return value


def _cut(value: object, counts: Mapping[str, int]) -> object:
    """Convert each message within a value to a list of its first fields."""
    if isinstance(value, Struct):
        value = astuple(value)[: counts[type(value).__name__]]
    if isinstance(value, tuple):
        return [_cut(item, counts) for item in value]
    return value
