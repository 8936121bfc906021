"""`InputList`: a job's inputs, kept in the encoded pieces from the log. This module is pure.

Voters store the pieces without decoding them, and the coordinator decodes a piece when it needs one
of its inputs. A million inputs therefore cost only their encoded size in the log, in memory and in
snapshots.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import overload

from peerdisco.messages import Input
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import decode

PIECE_INPUTS = 500
"""The maximum number of inputs in a piece, so that decoding one takes only a few milliseconds."""
DECODED_MAX = 64
"""The number of decoded pieces that an input list caches."""


class InputList(Sequence[Input]):
    """A job's list of inputs, which is decoded lazily.

    Each element of `pieces` is a pair of encoded data and the number of inputs in that data.
    """

    def __init__(self, pieces: Sequence[tuple[bytes, int]] = ()) -> None:
        self.pieces: list[tuple[bytes, int]] = []
        self._starts: list[int] = []
        self._count = 0
        self._decoded: BoundedDict[int, tuple[Input, ...]] = BoundedDict(DECODED_MAX)
        for piece in pieces:
            self.add(*piece)

    def add(self, data: bytes, count: int) -> None:
        self.pieces.append((data, count))
        self._starts.append(self._count)
        self._count += count

    def __copy__(self) -> InputList:
        return InputList(self.pieces)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Input]:
        for data, _ in self.pieces:
            yield from decode(data, tuple[Input, ...])

    @overload
    def __getitem__(self, index: int) -> Input: ...

    @overload
    def __getitem__(self, index: slice) -> Sequence[Input]: ...

    def __getitem__(self, index: int | slice) -> Input | Sequence[Input]:
        if isinstance(index, slice):
            return [self[number] for number in range(*index.indices(self._count))]
        if not 0 <= index < self._count:
            raise IndexError(index)
        piece = bisect_right(self._starts, index) - 1
        inputs = self._decoded.get(piece)
        if inputs is None:
            data, _ = self.pieces[piece]
            inputs = decode(data, tuple[Input, ...])
            self._decoded[piece] = inputs
        return inputs[index - self._starts[piece]]
