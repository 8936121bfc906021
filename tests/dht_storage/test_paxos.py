"""The pure rules of registers: acceptor, quorums, values, sessions."""

import asyncio
import itertools
import random
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_common.codec import BadMessage, encode
from peerdisco_dht import Layout
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.acceptor import accept, prepare
from peerdisco_dht.registers.messages import (
    Accept,
    AcceptorResponse,
    AcceptorRow,
    Ballot,
    Operation,
    Peek,
    Prepare,
    Result,
)
from peerdisco_dht.registers.plain import CompareAndSet, Create, Delete, PlainKind
from peerdisco_dht.registers.proposer import PROMISES_BYTES_MAX, PROMISES_MAX, Promise, PromiseCache
from peerdisco_dht.registers.rows import AcceptorRows, row_key
from peerdisco_dht.registers.value import (
    IDLE_S,
    RECENT_MAX,
    REFUSALS_MAX,
    SESSIONS_KEPT,
    SESSIONS_MAX,
    DecodedValue,
    decode_value,
    encode_value,
    perform,
)

pytestmark = pytest.mark.quick

KIND = PlainKind()
EMPTY = DecodedValue(0, None, ())


def propose(ballot, value, upcoming=None):
    return Accept("r/x", ballot, value, upcoming or ballot, listed=True)


def test_an_acceptor_never_goes_below_its_promise():
    row, held = prepare(AcceptorRow(), Prepare("r/x", Ballot(3, "a")))
    assert held.granted
    same, held = prepare(row, Prepare("r/x", Ballot(3, "a")))
    assert (same, held.granted, held.promised) == (row, False, Ballot(3, "a"))
    same, held = accept(row, propose(Ballot(2, "z"), b"old"))
    assert (same, held.granted) == (row, False)
    row, held = accept(row, propose(Ballot(3, "a"), b"new", Ballot(4, "a")))
    assert (held.granted, row.promised, row.accepted, row.value) == (
        True,
        Ballot(4, "a"),
        Ballot(3, "a"),
        b"new",
    )
    same, held = accept(row, propose(Ballot(3, "b"), b"late"))
    assert (same, held.granted) == (row, False)
    _, held = prepare(row, Prepare("r/x", Ballot(4, "b")))
    assert (held.granted, held.accepted, held.value) == (True, Ballot(3, "a"), b"new")


class SlowDisk:
    """A store whose commits wait for `arrived`, and may fail then; `rows` are durable."""

    def __init__(self):
        self.rows: dict[bytes, bytes] = {}
        self.arrived = asyncio.Event()
        self.failing = False

    def get(self, key):
        return self.rows.get(key)

    async def commit(self, writes):
        await self.arrived.wait()
        if self.failing:
            raise OSError("the sync failed")
        self.rows.update({key: value for key, value in writes if value is not None})


@pytest.mark.parametrize("failing", [False, True])
async def test_peek_returns_only_durable_values(failing):
    """Regression: a reader counted a value that was not yet synced, and a crash lost it."""
    disk = SlowDisk()
    disk.failing = failing
    layouts = SimpleNamespace(
        epoch=1, layout=Layout(), list_unsaved_writes=list, note_saved=lambda _: None
    )
    rows = AcceptorRows(disk, layouts)
    asked = asyncio.create_task(rows.respond([propose(Ballot(3, "a"), b"new")]))
    await asyncio.sleep(0)
    assert (await rows.respond([Peek("r/x")]))[0].accepted == Ballot()
    disk.arrived.set()
    await asyncio.wait([asked])
    told = (await rows.respond([Peek("r/x")]))[0]
    assert told.accepted == (Ballot() if failing else Ballot(3, "a"))
    assert (asked.exception() is not None) is failing


def test_a_joint_quorum_needs_a_majority_of_every_set():
    sets = (("c", "d", "e"), ("a", "b", "c"))
    assert quorum.list_acceptors(sets) == ("c", "d", "e", "a", "b")
    assert quorum.is_reached(["c", "d", "a"], sets)
    assert not quorum.is_reached(["c", "d", "e"], sets)
    assert quorum.is_impossible(["a", "b"], sets)
    assert not quorum.is_impossible(["a", "d"], sets)
    assert not quorum.is_reached(["a"], ((),))
    assert not quorum.is_reached(["a"], (("a", "b"),))


def test_read_finds_a_chosen_value_only_when_a_quorum_agrees():
    sets = (("a", "b", "c"),)
    old, new = (
        AcceptorResponse(True, accepted=Ballot(1, "x")),
        AcceptorResponse(True, accepted=Ballot(2, "x")),
    )
    assert quorum.find_chosen({"a": old, "b": old}, sets) == old
    assert quorum.find_chosen({"a": old, "b": new}, sets) is None
    assert quorum.find_chosen({"a": old, "b": new, "c": new}, sets) == new
    assert quorum.find_chosen({"a": AcceptorResponse(True)}, sets) is None
    assert quorum.find_chosen(
        {"a": AcceptorResponse(True), "b": AcceptorResponse(True)}, sets
    ) == AcceptorResponse(True)


def write(number, sequence, session="s"):
    return Operation(encode(CompareAndSet(number, b"v")), session, sequence)


def test_a_repeated_operation_gets_its_first_answer():
    opened, first = perform(EMPTY, write(0, 5), KIND)
    opened, _ = perform(opened, write(1, 6), KIND)
    again, repeated = perform(opened, write(0, 5), KIND)
    assert (first.result, first.version) == (Result.APPLIED, 1)
    assert (repeated.result, repeated.version) == (Result.APPLIED, 1)
    assert again == opened == decode_value(encode_value(opened, KIND), KIND)


def test_a_late_duplicate_of_a_refused_operation_is_refused_for_the_same_reason():
    """Regression: the duplicate was evaluated again, after its condition had become true."""
    opened, _ = perform(EMPTY, write(0, 1, "t"), KIND)
    opened, first = perform(opened, write(0, 1), KIND)
    opened, _ = perform(opened, Operation(encode(Delete()), "t", 2), KIND)
    opened = decode_value(encode_value(opened, KIND), KIND)
    again, repeated = perform(opened, write(0, 1), KIND)
    assert (again, repeated) == (opened, first)
    assert (first.result, first.output) == (Result.REFUSED, b"the current version is 1")
    _, reply = perform(opened, write(0, 2), KIND)
    assert reply.result is Result.APPLIED


def test_failed_compare_and_set_is_not_recorded_in_the_session():
    """Clients that compare and set in a loop would fill the register with their refusals."""
    opened = EMPTY
    for number in range(3):
        opened, _ = perform(opened, write(number, number + 1, "t"), KIND)
    same, reply = perform(opened, write(2, 1), KIND)
    assert (reply.result, same) == (Result.REFUSED, opened)


def test_retry_of_an_evicted_refusal_is_not_applied():
    opened, _ = perform(EMPTY, write(0, 1, "t"), KIND)
    for sequence in range(1, REFUSALS_MAX + 11):
        opened, _ = perform(opened, write(0, sequence), KIND)
    assert len(opened.sessions[-1].refusals) == REFUSALS_MAX
    same, reply = perform(opened, write(1, 10), KIND)
    assert (reply.result, same) == (Result.FORGOTTEN, opened)


def test_many_losers_of_a_race_do_not_displace_the_winners_session():
    opened, won = perform(EMPTY, write(0, 1, "winner"), KIND)
    for number in range(3 * SESSIONS_MAX):
        opened, reply = perform(opened, write(0, 1, f"loser {number}"), KIND)
        assert reply.result is Result.REFUSED
    assert len(opened.sessions) == SESSIONS_KEPT
    assert perform(opened, write(0, 1, "winner"), KIND) == (opened, won)


def test_older_releases_do_not_mistake_a_refusal_for_a_success():
    """Regression: older releases treated every recorded operation as successful."""
    opened, _ = perform(EMPTY, write(0, 1, "t"), KIND)
    opened, _ = perform(opened, write(0, 7), KIND)
    assert opened.sessions[-1].sequences == ()


def test_operation_with_an_output_must_not_have_a_session():
    same, reply = perform(EMPTY, Operation(encode(Create(b"v")), "s", 1), KIND)
    assert (reply.result, same) == (Result.REFUSED, EMPTY)


def test_late_duplicate_of_a_no_op_changes_nothing():
    delete = Operation(encode(Delete()), "s", 1)
    opened, reply = perform(EMPTY, delete, KIND)
    assert (reply.result, reply.version, opened.content) == (Result.KEPT, 0, None)
    opened, _ = perform(opened, write(0, 1, "t"), KIND)
    again, reply = perform(opened, delete, KIND)
    assert (again, reply.version) == (opened, 0)
    again, reply = perform(opened, Operation(encode(Delete()), "s", 2), KIND)
    assert (again.content, reply.result) == (None, Result.APPLIED)


def test_retry_older_than_the_session_record_is_not_applied():
    opened = EMPTY
    for sequence in range(1, RECENT_MAX + 11):
        opened, _ = perform(opened, write(sequence - 1, sequence), KIND)
    same, reply = perform(opened, write(opened.version, 10), KIND)
    assert (reply.result, same) == (Result.FORGOTTEN, opened)
    _, reply = perform(opened, write(0, 11), KIND)
    assert (reply.result, reply.version) == (Result.APPLIED, 11)


def test_operations_of_a_session_may_arrive_in_any_order():
    opened = EMPTY
    order = random.Random(1).sample(range(1, 101), 100)
    for version, sequence in enumerate(order):
        opened, reply = perform(opened, write(version, sequence), KIND)
        assert reply.result is Result.APPLIED
    for version, sequence in enumerate(order):
        _, reply = perform(opened, write(0, sequence), KIND)
        assert (reply.result, reply.version) == (Result.APPLIED, version + 1)


def test_sessions_are_limited_and_the_least_recent_goes_first():
    opened = EMPTY
    for number in range(SESSIONS_MAX + 1):
        operation = msgspec.structs.replace(write(number, 1, f"s{number}"), at=1000)
        opened, _ = perform(opened, operation, KIND)
    names = [session.name for session in opened.sessions]
    assert names == [f"s{number}" for number in range(1, SESSIONS_MAX + 1)]


def test_sessions_beyond_the_minimum_are_kept_for_an_hour():
    def late(version, session, at):
        return msgspec.structs.replace(write(version, 1, session), at=at)

    crowd = 5 * SESSIONS_KEPT
    opened, first = perform(EMPTY, late(0, "first", 1000), KIND)
    for number in range(1, crowd):
        opened, _ = perform(opened, late(number, f"s{number}", 1000 + number), KIND)
    assert perform(opened, late(0, "first", 1000 + crowd), KIND) == (opened, first)
    for number in range(crowd, 2 * crowd):
        opened, _ = perform(opened, late(number, f"s{number}", 1000 + IDLE_S + number), KIND)
    names = [session.name for session in opened.sessions]
    assert names == [f"s{number}" for number in range(crowd, 2 * crowd)]


def test_a_broken_action_is_refused():
    _, reply = perform(EMPTY, Operation(b"\xff", "s", 1), KIND)
    assert reply.result is Result.REFUSED


def test_round_0_is_for_acceptors_without_the_register():
    row, held = accept(AcceptorRow(), propose(Ballot(0, "a/1"), b"first", Ballot(1, "a")))
    assert (held.granted, row.accepted, row.promised) == (True, Ballot(0, "a/1"), Ballot(1, "a"))
    same, held = accept(row, propose(Ballot(0, "b/1"), b"other", Ballot(1, "b")))
    assert (same, held.granted, held.promised) == (row, False, Ballot(1, "a"))
    promised, _ = prepare(AcceptorRow(), Prepare("r/x", Ballot(1, "c")))
    _, held = accept(promised, propose(Ballot(0, "b/2"), b"other"))
    assert not held.granted


def test_round_0_counts_only_when_all_acceptors_accepted():
    sets = (("a", "b", "c"),)
    first = AcceptorResponse(True, accepted=Ballot(0, "a/1"))
    assert quorum.is_unanimous(["a", "b", "c"], sets)
    assert not quorum.is_unanimous(["a", "b"], sets)
    assert quorum.find_chosen({"a": first, "b": first}, sets) is None
    assert quorum.find_chosen({"a": first, "b": AcceptorResponse(True)}, sets) is None
    assert quorum.find_chosen({"a": first, "b": first, "c": first}, sets) == first


@given(seed=st.integers(0, 10**6), moves=st.booleans())
def test_every_chosen_value_extends_the_previous_one(seed, moves):
    """Three proposers append to a list with lost messages, restarts and a joint layout change.

    Proposals of round 0 are made at any time and arrive in any order, while readers read: of two
    chosen or read values, one is always a prefix of the other, and no read returns less than what
    was chosen before.
    """
    rng = random.Random(seed)
    rows = {name: AcceptorRow() for name in "abcde"}
    old, new = tuple("abc"), tuple("cde")
    phases = [(old,), (new, old), (new,)] if moves else [(old,)]
    chosen: list[bytes] = []
    read: list[bytes] = []
    ballots = dict.fromkeys("xyz", 0)
    firsts: list[First] = []
    for number in range(40):
        sets = phases[min(len(phases) - 1, number // 14)]
        if moves and number in (14, 28):
            # The handover: nothing is proposed under the next phase before one full round, and
            # what was sent under an older one is refused.
            firsts.clear()
            while not attempt(rows, phases[1], "x", ballots, b"", rng, 1.0, chosen):
                pass
        if rng.random() < 0.1:
            ballots[rng.choice("xyz")] = 0
        item = bytes([65 + number])
        if len(sets) == 1 and rng.random() < (0.5 if number < 4 else 0.1):
            firsts.append(First(sets, Ballot(0, f"{number:02}"), item, rng))
        else:
            attempt(rows, sets, rng.choice("xyz"), ballots, item, rng, 0.7, chosen)
        for first in firsts:
            first.arrive(rows, rng, chosen)
        peeked = {n: AcceptorResponse(True, accepted=rows[n].accepted, value=rows[n].value)
                  for n in quorum.list_acceptors(sets) if rng.random() < 0.8}  # fmt: skip
        settled = quorum.find_chosen(peeked, sets)
        if settled is not None:
            assert len(settled.value) >= max(map(len, chosen), default=0)
            read.append(settled.value)
    for shorter, longer in itertools.pairwise(sorted([*chosen, *read], key=len)):
        assert longer.startswith(shorter)


class First:
    """A proposal of round 0 whose messages are under way."""

    def __init__(self, sets, ballot, item, rng):
        self.request = propose(ballot, item, Ballot(1, "x"))
        self.waiting = list(quorum.list_acceptors(sets))
        rng.shuffle(self.waiting)
        self.sets = sets
        self.granted: list[str] = []

    def arrive(self, rows, rng, chosen):
        """Some of the messages reach their acceptors; those of the last decide."""
        while self.waiting and rng.random() < 0.7:
            name = self.waiting.pop()
            rows[name], held = accept(rows[name], self.request)
            if held.granted:
                self.granted.append(name)
            if quorum.is_unanimous(self.granted, self.sets):
                chosen.append(self.request.value)


def attempt(
    rows,
    sets,
    proposer,
    ballots,
    item,
    rng,
    arrives,
    chosen,
):
    """One round of one proposer, each message arriving with some probability."""
    ballots[proposer] += 1
    ballot = Ballot(ballots[proposer], proposer)
    promises: dict[str, AcceptorResponse] = {}
    for name in quorum.list_acceptors(sets):
        if rng.random() < arrives:
            rows[name], held = prepare(rows[name], Prepare("r/x", ballot))
            ballots[proposer] = max(ballots[proposer], held.promised.round)
            if held.granted and rng.random() < arrives:
                promises[name] = held
    if not quorum.is_reached(promises, sets):
        return False
    value = quorum.find_newest(promises).value + item
    accepted = []
    for name in quorum.list_acceptors(sets):
        if rng.random() < arrives:
            rows[name], held = accept(rows[name], propose(ballot, value))
            if held.granted:
                accepted.append(name)
    if not quorum.is_reached(accepted, sets):
        return False
    chosen.append(value)
    return True


@pytest.mark.parametrize("name", ["", "x" * 1025])
def test_invalid_register_names_are_rejected(name):
    with pytest.raises(BadMessage):
        row_key(name)


@pytest.mark.parametrize(
    ("size", "kept"),
    [(100, PROMISES_MAX), (1 << 20, PROMISES_BYTES_MAX >> 20), (PROMISES_BYTES_MAX + 1, 1)],
)
def test_promise_cache_evicts_the_oldest_beyond_its_limits(size, kept):
    promises = PromiseCache()
    for round_ in range(2):
        for number in range(PROMISES_MAX + 10):
            promises.keep(f"r/{number}", Promise((), Ballot(round_, "a"), EMPTY, size))
    found = [number for number in range(PROMISES_MAX + 10) if promises.take(f"r/{number}")]
    assert found == list(range(PROMISES_MAX + 10 - kept, PROMISES_MAX + 10))
