"""A message is no larger in memory than its bytes suggest."""

import io

import cbor2
import pytest

from peerdisco_common.codec import BadMessage, decode

pytestmark = pytest.mark.quick

ROWS = [["a long text"] * 3] * 3


@pytest.mark.parametrize("source", [bytes, io.BytesIO])
@pytest.mark.parametrize("option", ["value_sharing", "string_referencing"])
def test_references_to_earlier_values_are_refused(option, source):
    assert ROWS == decode(source(cbor2.dumps(ROWS)), list[list[str]])
    with pytest.raises(BadMessage, match="invalid CBOR"):
        decode(source(cbor2.dumps(ROWS, **{option: True})), list[list[str]])
