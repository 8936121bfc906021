"""Scalars and arrays of numpy come back without trust, and numpy is told nothing unchecked."""

import datetime as dt
import pickle
from typing import Any, cast

import pytest

from peerdisco.dataflow.errors import CorruptRecords, UnsafeRecord
from peerdisco.dataflow.values.trust import loads_untrusted

pytestmark = pytest.mark.ci

np: Any = pytest.importorskip("numpy")

FIELDS = np.dtype([("n", "i4"), ("f", ">f8"), ("s", "S3"), ("t", "M8[ms]"), ("a", "i2", (2, 2))])
ROWS = np.zeros(3, FIELDS)
ROWS["n"] = range(3)
VALUES: list[Any] = [
    *(np.float64(1.5), np.float16(0.5), np.int8(3), np.bool_(True), np.complex64(1j)),
    *(np.longdouble(1.25), np.str_("aé😀"), np.str_(""), np.bytes_(b"x"), np.void(b"ab")),
    *(np.datetime64("2026-07-01", "ns"), np.datetime64("NaT", "s"), np.timedelta64(5, "D")),
    np.datetime64("2026-07-01T00", "25s"),
    ROWS[1],
    np.arange(3),
    np.arange(6)[::2],
    np.asfortranarray(np.arange(6.0).reshape(2, 3)),
    np.arange(24).reshape(2, 3, 4).transpose(1, 0, 2),
    np.array(5),
    np.zeros((0, 3)),
    np.array([1], dtype=">i4"),
    np.array(["a", "bb"]),
    ROWS,
    ROWS[["n", "s"]],
    np.zeros(2, np.dtype([("n", "i1"), ("f", "f8")], align=True)),
    np.rec.array([(1, 2.5)], dtype=[("n", int), ("f", float)]),
    np.array([1, "a", None, [1, 2], (3,), dt.date(2026, 7, 1)], dtype=object),
    np.asfortranarray(np.array([["a", 1], ["b", None]], dtype=object)),
    np.dtype(">f4"),
    FIELDS,
]
if hasattr(np.dtypes, "StringDType"):
    VALUES.append(np.array(["a", "bb"], dtype=np.dtypes.StringDType()))


@pytest.mark.parametrize("value", VALUES, ids=lambda value: f"{type(value).__name__} {value}"[:30])
@pytest.mark.parametrize("protocol", [1, 4, 5])
def test_values_of_numpy_are_rebuilt(value, protocol):
    pickled = pickle.dumps((value, [value]), protocol)
    expected: Any = pickle.loads(pickled)[0]
    rebuilt, (again,) = cast("Any", loads_untrusted(pickled))
    assert (type(expected), repr(expected)) == (type(rebuilt), repr(rebuilt))
    assert rebuilt is again
    if not isinstance(value, np.dtype):
        assert expected.dtype == rebuilt.dtype
        assert value.dtype.hasobject or expected.tobytes() == rebuilt.tobytes()
    if isinstance(value, np.ndarray):
        assert str(expected.flags) == str(rebuilt.flags)


@pytest.mark.parametrize("code", [*np.typecodes["All"].strip("SUVOMm"), "S2", "U2", "V2", "m8[s]"])
def test_every_type_of_numpy_is_rebuilt(code):
    ones = np.ones(2, "S2").view(code) if code == "V2" else np.ones(2, code)
    swapped = ones.astype(ones.dtype.newbyteorder())
    for value in (ones[0], ones, swapped, np.zeros(2, [("field", code)])):
        for protocol in (4, 5):
            pickled = pickle.dumps(value, protocol)
            expected, rebuilt = pickle.loads(pickled), cast("Any", loads_untrusted(pickled))
            assert (expected.dtype, expected.tolist()) == (rebuilt.dtype, rebuilt.tolist())


class Says:
    """Pickles as a call with arguments, and a state."""

    def __init__(self, call, *arguments, state=None):
        self.reduced = call, arguments, state

    def __reduce__(self):
        return self.reduced if self.reduced[2] is not None else self.reduced[:2]


SCALAR = np.float64(0).__reduce__()[0]
FROM_BYTES = np.zeros(2).__reduce_ex__(5)[0]
EMPTY = np.zeros(2).__reduce_ex__(2)[0]
OBJECTS = np.dtype("O")
BYTE = np.dtype("i1")


def _typed(*state, code="V8"):
    return Says(np.dtype, code, False, True, state=state)


@pytest.mark.quick
@pytest.mark.parametrize(
    "lie",
    [
        Says(SCALAR, OBJECTS, b"12345678"),
        Says(SCALAR, np.dtype("f8"), b"1234"),
        Says(FROM_BYTES, b"12345678", OBJECTS, (1,), "C"),
        Says(FROM_BYTES, b"12", BYTE, (200,), "C"),
        Says(FROM_BYTES, b"12", BYTE, (-1, -2), "C"),
        Says(FROM_BYTES, np.arange(3, dtype="i1"), BYTE, (3,), "C"),
        Says(EMPTY, np.ndarray, (0,), b"b", state=(1, (1,), OBJECTS, False, b"12345678")),
        Says(EMPTY, np.ndarray, (0,), b"b", state=(1, (9,), OBJECTS, False, [1])),
        Says(EMPTY, np.ndarray, (0,), b"b", state=(1, (900,), BYTE, False, b"1")),
        Says(EMPTY, np.memmap, (0,), b"b", state=(1, (1,), BYTE, False, b"1")),
        _typed(3, "|", None, ("a",), {"a": (OBJECTS, 0)}, 8, 1, 16),
        _typed(3, "|", None, ("a",), {"a": (BYTE, 0)}, 800, 1, 16),
        _typed(3, "|", None, ("a",), {"a": (BYTE, 700)}, 8, 1, 16),
        _typed(3, "|", (BYTE, (900,)), None, None, 8, 1, 0),
        Says(np.dtype, "i1, O", False, True),
    ],
    ids=range(15),
)
def test_malformed_numpy_pickles_are_refused(lie):
    """Each would have it take bytes for addresses, or read beyond the end of its memory."""
    with pytest.raises((CorruptRecords, UnsafeRecord)):
        loads_untrusted(pickle.dumps(lie, 4))


@pytest.mark.quick
def test_a_pickle_cannot_set_the_state_of_an_array_twice():
    """Other arrays may share them."""
    pickled = pickle.dumps(np.arange(6)[::2], 2).removesuffix(b".")
    state = pickle.dumps(np.arange(4)[::2].__reduce__()[2], 2)[2:].removesuffix(b".")
    with pytest.raises(CorruptRecords, match="takes no state"):
        loads_untrusted(pickled + state + b"b.")
