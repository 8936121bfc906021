"""Hashes a ready-made job pack, so that a restarted run recognizes a pack that it has submitted.

A run can restart on a later release, whose messages have more fields. The digest therefore leaves
out every field that has its default value.
"""

import hashlib

from msgspec import Struct
from msgspec.structs import astuple, fields, replace

from peerdisco.messages import JobSpec
from peerdisco_common.codec import encode

DIGEST_CHARACTERS = 20


def hash_pack(spec: JobSpec, payload: bytes) -> str:
    """Return the digest of a pack, which depends on neither its name nor its time."""
    same = replace(spec, name="", submitted_at=0.0, temporary_tag="")
    # The client derives these fields from the pack's other contents and from the cluster's state.
    essential = replace(same, is_plain_sql=False, is_small=False, is_small_sql=False, slices=None)
    essential = replace(essential, output_guard="")
    digest = hashlib.sha256(encode(_omit_defaults(essential)) + payload)
    return digest.hexdigest()[:DIGEST_CHARACTERS]


def _omit_defaults(value: object) -> object:
    """Convert each message within a value to the positions and values of its non-default fields."""
    if isinstance(value, Struct):
        pairs = enumerate(zip(fields(value), astuple(value), strict=True))
        return [(n, _omit_defaults(item)) for n, (field, item) in pairs if item != field.default]
    if isinstance(value, tuple):
        return [_omit_defaults(item) for item in value]
    return value
