"""Commits into one folder take turns at each request to its store, and die at any of them."""

import random
import threading
from collections import Counter
from contextlib import suppress

import pytest

pytest.importorskip("fsspec")

from fsspec.implementations.local import LocalFileSystem

from peerdisco.messages import TableChange
from peerdisco.spec.table_changes import (
    APPEND,
    MODES,
    REPLACE,
    REPLACE_PARTITIONS,
    Write,
    parse_part_path,
)
from peerdisco.stores.ledger import read_ledger
from peerdisco.stores.store import Store
from peerdisco.worker.loading import BadFunctions, WorkerFailed
from peerdisco.worker.output.changing import ChangedFolder

SEEDS = 60


class Died(BaseException):
    pass


class Turns:
    """Runs functions in threads, of which a seed chooses one for each request."""

    def __init__(self, draws):
        self._draws, self._gates, self._back = draws, {}, threading.Semaphore(0)
        self._lives = {}

    def wait(self):
        if (me := threading.current_thread()) in self._gates:
            self._back.release()
            self._gates[me].acquire()
            self._lives[me] -= 1
            if self._lives[me] < 0:
                raise Died

    def run(self, *functions):
        """Each function comes with the number of requests that it lives for."""
        errors = []

        def running(function):
            try:
                with suppress(Died):
                    function()
            except Exception as error:
                errors.append(error)
            del self._gates[threading.current_thread()]
            self._back.release()

        for function, life in functions:
            thread = threading.Thread(target=running, args=[function], daemon=True)
            self._gates[thread], self._lives[thread] = threading.Semaphore(0), life
            thread.start()
            self._back.acquire()
        while self._gates:
            chosen = self._draws.choice(list(self._gates))
            for _ in range(self._draws.choice((1, 3, 30))):
                if chosen in self._gates:
                    self._gates[chosen].release()
                    self._back.acquire()
        assert [] == errors


class Commit:
    """A job with a part in each of some partitions."""

    def __init__(self, folder, name, mode, days, kind="0" * 8, earlier=()):
        self.write, self.days = Write(name, TableChange(mode, earlier=earlier)), days
        self._url, self.attempts, self.has_succeeded = folder.as_uri(), 0, False
        self.was_refused = False
        paths = self.write.paths("csv", kind, [f"day={day}/" for day in days], has_rows=True)
        self._parts = {path: f"0-0-{number}" for number, path in enumerate(paths)}
        for staged in self._parts.values():
            ChangedFolder(self._url, self.write).open_write(staged).close()

    def __call__(self):
        self.attempts += 1
        try:
            list(ChangedFolder(self._url, self.write).commit(self._parts, str, self.attempts))
            self.has_succeeded = True
        except BadFunctions as error:
            self.was_refused |= not isinstance(error, WorkerFailed)

    def purge(self):
        ChangedFolder(self._url, self.write).discard()

    def after(self, table):
        mode = self.write.change.mode
        gone = {REPLACE: range(9), REPLACE_PARTITIONS: self.days, APPEND: ()}[mode]
        return sorted([*(one for one in table if one[0] not in gone), *self.rows])

    @property
    def rows(self):
        return [(day, self.write.id) for day in self.days]


def table_in(paths):
    return sorted((int(one.folder[4]), one.write) for one in map(parse_part_path, paths) if one)


def ledger_of(folder):
    return read_ledger(Store(LocalFileSystem(), str(folder)))


@pytest.fixture
def turns(monkeypatch):
    draws = random.Random()
    turns = Turns(draws)
    for name in ("_entries", "read", "_rename", "remove", "create"):
        method = getattr(Store, name)

        def waiting(*given, original=method):
            turns.wait()
            return original(*given)

        monkeypatch.setattr(Store, name, waiting)
    monkeypatch.setattr("os.fsync", lambda _: None)
    return turns, draws


def test_concurrent_writes_and_their_backup_attempts_are_serializable(tmp_path, turns):
    turns, draws = turns
    outcomes = Counter()
    for seed in range(SEEDS):
        draws.seed(seed)
        folder = tmp_path / str(seed)
        first = Commit(folder, "first", REPLACE, [0, 1])
        first()
        a, b = (
            Commit(folder, name, draws.choice((APPEND, *MODES)), draws.sample(range(3), 2))
            for name in "ab"
        )
        seen = []

        def look(seen=seen, folder=folder):
            seen.extend(table_in(ledger_of(folder).parts) for _ in range(3))

        turns.run(
            *((one, draws.choice((draws.randrange(60), 999))) for one in (a, a, b, b)), (look, 999)
        )
        for one in (a, b):  # the retries
            one()
        for one in (a, b):
            assert one.has_succeeded != one.was_refused, seed
            one.purge()
        ledger, start = ledger_of(folder), first.rows
        done = [one for one in (a, b) if one.has_succeeded]
        both = [b.after(a.after(start)), a.after(b.after(start))]
        possible = both if len(done) == 2 else [done[0].after(start) if done else start]
        assert table_in(ledger.parts) in possible, seed
        assert all(one in [start, a.after(start), b.after(start), *both] for one in seen), seed
        assert table_in(ledger.parts) == table_in(Store(LocalFileSystem(), str(folder)).paths())
        if a.write.change.mode == b.write.change.mode == APPEND:
            assert 2 == len(done), seed
        outcomes[len(done)] += 1
    assert {1, 2} <= set(outcomes)


def test_at_most_one_of_two_first_appends_with_different_columns_succeeds(tmp_path, turns):
    turns, draws = turns
    for seed in range(SEEDS // 3):
        draws.seed(seed)
        a, b = (Commit(tmp_path / str(seed), name, APPEND, [0, 1], name * 8) for name in "ab")
        turns.run((a, 999), (b, 999))
        rows = [row for one in (a, b) if one.has_succeeded for row in one.rows]
        assert len(rows) <= 2
        assert rows == table_in(Store(LocalFileSystem(), str(tmp_path / str(seed))).paths())


@pytest.mark.ci
def test_all_attempts_of_a_write_agree_on_commit_or_refusal(tmp_path, turns):
    turns, _ = turns
    outcomes = set()
    for life in range(999):
        folder = tmp_path / str(life)
        ours = Commit(folder, "a", APPEND, [0])
        first = ChangedFolder(folder.as_uri(), ours.write)
        rival = Commit(folder, "b", APPEND, [0], "b" * 8)
        turns.run((ours, life))
        if first._is_done():
            break
        turns.run((rival, 12))  # it dies with a claim
        assert first._claims()
        ours()
        rival.purge()
        ours()
        assert ours.has_succeeded != ours.was_refused, life
        assert (ours.rows if ours.has_succeeded else []) == table_in(ledger_of(folder).parts)
        outcomes.add(ours.has_succeeded)
    assert {False, True} == outcomes


@pytest.mark.quick
def test_a_commit_claim_survives_a_store_error(tmp_path, monkeypatch):
    ours, rival = (Commit(tmp_path, name, REPLACE_PARTITIONS, [0]) for name in "ab")
    with monkeypatch.context() as patch:
        patch.setattr(Store, "move", lambda _, paths: dict.fromkeys(paths, OSError("busy")))
        ours()
    rival()
    ours()
    assert rival.was_refused
    assert ours.rows == table_in(ledger_of(tmp_path).parts)


@pytest.mark.quick
def test_an_append_that_dies_at_any_request_and_is_resumed_is_there_once(tmp_path, turns):
    turns, _ = turns
    for life in range(999):
        folder = tmp_path / str(life)
        dying = Commit(folder, "a", APPEND, [0, 1])
        turns.run((dying, life))
        Commit(folder, "b", APPEND, [0, 1], earlier=("a",))()
        assert dying.rows == table_in(ledger_of(folder).parts), life
        assert dying.rows == table_in(Store(LocalFileSystem(), str(folder)).paths()), life
        if dying.has_succeeded:
            break
