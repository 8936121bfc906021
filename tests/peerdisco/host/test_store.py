"""The SQLite store keeps the promises of `peerdisco.machine.MetadataStore`."""

import asyncio
import contextlib
import os
import sqlite3
import threading
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from peerdisco.host.storage import store as store_module
from peerdisco.host.storage.store import SqliteStore


@pytest.fixture(params=[True, False], ids=["beside commits", "between commits"])
def checkpoints(request, monkeypatch):
    """Checkpoints as with a new SQLite, and as with an old one."""
    monkeypatch.setattr(store_module, "CHECKPOINTS_BESIDE_COMMITS", request.param)


@pytest.mark.quick
async def test_a_committed_batch_is_read_and_survives_reopening(tmp_path):
    store = SqliteStore(tmp_path / "a.sqlite")
    await store.commit([(b"a", b"1"), (b"b", b"2"), (b"c", b"3")])
    await store.commit([(b"b", None)])
    await store.close()
    again = SqliteStore(tmp_path / "a.sqlite")
    assert [(b"a", b"1"), (b"c", b"3")] == again.scan(b"", b"\xff")
    assert [(b"c", b"3")] == again.scan(b"", b"\xff", limit=1, reverse=True)
    assert again.get(b"b") is None
    await again.close()


@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="counts the bytes that are read")
async def test_a_large_value_is_not_read_by_commits_beside_it(tmp_path):
    def bytes_read():
        return int(Path("/proc/self/io").read_text().split()[1])

    size, store = 8 << 20, SqliteStore(tmp_path / "log.sqlite")
    await store.commit([(b"snapshot", bytes(size))])
    before = bytes_read()
    for number in range(50):
        await store.commit([(b"log/%d" % number, b"entry")])
    assert bytes_read() - before < 5 * size
    await store.close()


@pytest.mark.quick
async def test_batches_apply_in_the_order_of_their_commits(tmp_path):
    store = SqliteStore(tmp_path / "a.sqlite")
    async with asyncio.TaskGroup() as tasks:
        for number in range(200):
            tasks.create_task(store.commit([(b"key", b"%d" % number)]))
    assert store.get(b"key") == b"199"
    await store.close()


@pytest.mark.quick
async def test_a_cancelled_caller_does_not_withdraw_its_batch(tmp_path):
    store = SqliteStore(tmp_path / "a.sqlite")
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await store.commit([(b"key", b"value")])
    await store.commit([])
    assert store.get(b"key") == b"value"
    await store.close()


@pytest.mark.quick
async def test_a_failed_commit_poisons_the_store(tmp_path):
    store = SqliteStore(tmp_path / "a.sqlite")
    await store.commit([(b"key", b"before")])
    with contextlib.closing(sqlite3.connect(tmp_path / "a.sqlite")) as breaker:
        breaker.execute("DROP TABLE map")
        breaker.commit()
    with pytest.raises(OSError):
        await store.commit([(b"key", b"after")])
    with pytest.raises(OSError, match="earlier failure"):
        await store.commit([(b"other", b"value")])
    await store.close()


@pytest.mark.quick
async def test_a_store_that_cannot_be_read_is_poisoned_too(tmp_path):
    path = tmp_path / "a.sqlite"
    store = SqliteStore(path)
    await store.commit([(b"%06d" % number, bytes(500)) for number in range(2000)])
    await store.close()
    with path.open("r+b") as file:
        file.seek(4096)
        file.write(b"\xff" * (path.stat().st_size - 4096))
    store = SqliteStore(path)
    with pytest.raises(OSError, match="read failed"):
        store.get(b"000700")
    with pytest.raises(OSError, match="read failed"):
        store.scan(b"", b"\xff")
    assert store.failure is not None
    with pytest.raises(OSError, match="earlier failure"):
        await store.commit([(b"key", b"value")])
    await store.close()


@pytest.mark.quick
async def test_a_closed_store_has_finished_what_it_accepted(tmp_path):
    store = SqliteStore(tmp_path / "a.sqlite")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(store.commit([(b"key", b"value")]))
        await asyncio.sleep(0)
        await store.close()
    with pytest.raises(OSError, match="closed"):
        await store.commit([])
    again = SqliteStore(tmp_path / "a.sqlite")
    assert again.get(b"key") == b"value"
    await again.close()


@pytest.mark.quick
async def test_long_batches_apply_in_order(tmp_path):
    """Many rows share a statement; a later write of a key still wins."""
    store = SqliteStore(tmp_path / "a.sqlite")
    keys = [b"%03d" % number for number in range(150)]
    writes: list[tuple[bytes, bytes | None]] = [(key, b"1") for key in keys]
    writes += [(key, None) for key in keys[:140]]
    writes += [(key, b"2") for key in keys[70:]]
    await store.commit([*writes, (b"149", b"3")])
    found = store.scan(b"", b"\xff")
    assert [(key, b"2") for key in keys[70:149]] + [(b"149", b"3")] == found
    await store.close()


@pytest.mark.quick
async def test_closing_finishes_the_commits_of_cancelled_callers(tmp_path):
    """A commit is in flight and another waits; both callers were cancelled."""
    store = SqliteStore(tmp_path / "a.sqlite")
    async with asyncio.TaskGroup() as tasks:
        callers = [tasks.create_task(store.commit([(b"%d" % at, b"x")])) for at in range(2)]
        await asyncio.sleep(0)
        for caller in callers:
            caller.cancel()
    await store.close()
    again = SqliteStore(tmp_path / "a.sqlite")
    assert [(b"0", b"x"), (b"1", b"x")] == again.scan(b"", b"\xff")
    await again.close()


@pytest.mark.usefixtures("checkpoints")
async def test_the_log_stays_short_under_continuous_writes(tmp_path, monkeypatch):
    """There is never more than 300 KiB in the database; 23 MiB are written to it."""
    monkeypatch.setattr(store_module, "CHECKPOINT_WRITES", 100)
    monkeypatch.setattr(store_module, "LOG_BYTES_MAX", 1 << 20, raising=False)
    path = tmp_path / "a.sqlite"
    store = SqliteStore(path)
    lengths = []

    def measure():
        lengths.append(Path(f"{path}-wal").stat().st_size)

    async def write(first):
        for round_ in range(80):
            await store.commit(
                [(b"%d" % at, bytes([round_]) * 3000) for at in range(first, 100, 5)]
            )
            measure()

    async with asyncio.TaskGroup() as writers:
        for first in range(5):
            writers.create_task(write(first))
    assert max(lengths) < 8 << 20, max(lengths)
    await store.close()


@pytest.mark.usefixtures("checkpoints")
async def test_the_log_stays_short_although_values_are_long(tmp_path, monkeypatch):
    """A full disk has room for two logs, see `peerdisco/spec/disk_space.py`."""
    for limit in ("LOG_BYTES_MAX", "CHECKPOINT_WRITES"):
        monkeypatch.setattr(store_module, limit, getattr(store_module, limit) // 8)
    path = tmp_path / "a.sqlite"
    store = SqliteStore(path)
    lengths = []

    def measure():
        lengths.append(Path(f"{path}-wal").stat().st_size)

    for number in range(32):
        await store.commit([(b"%d" % (number % 4), bytes([number]) * (1 << 20))])
        measure()
    assert max(lengths) < 2 * store_module.LOG_BYTES_MAX, max(lengths)
    await store.close()


@pytest.mark.ci
@pytest.mark.usefixtures("checkpoints")
async def test_commits_do_not_wait_for_a_long_running_reader(tmp_path, monkeypatch):
    """As a backup does: the log cannot be emptied before it has ended."""
    monkeypatch.setattr(store_module, "CHECKPOINT_WRITES", 100)
    monkeypatch.setattr(store_module, "LOG_BYTES_MAX", 0)
    path = tmp_path / "a.sqlite"
    store = SqliteStore(path)
    await store.commit([(b"key", b"value")])
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as backup:
        backup.execute("BEGIN")
        backup.execute("SELECT * FROM map").fetchall()
        async with asyncio.timeout(5):
            for _ in range(3):
                await store.commit([(b"%d" % number, b"value") for number in range(100)])
                await asyncio.sleep(0.05)
            await store.commit([(b"key", b"after")])
        assert [(b"key", b"value")] == backup.execute("SELECT * FROM map").fetchall()
    assert b"after" == store.get(b"key")
    await store.close()


@pytest.mark.ci
@pytest.mark.usefixtures("checkpoints")
async def test_a_failed_log_truncation_is_logged_and_commits_continue(
    tmp_path, monkeypatch, caplog
):
    """As on a full disk; here SQLite is told to refuse."""
    monkeypatch.setattr(store_module, "CHECKPOINT_WRITES", 1)
    monkeypatch.setattr(store_module, "LOG_BYTES_MAX", 0)
    store = SqliteStore(tmp_path / "a.sqlite")
    store._writer.set_authorizer(
        lambda _, name, *__: sqlite3.SQLITE_DENY if name == "wal_checkpoint" else sqlite3.SQLITE_OK
    )
    await store.commit([(b"key", b"value")])
    async with asyncio.timeout(5):
        while "checkpoint_failed" not in caplog.text:  # noqa: ASYNC110 - a log rings no bell
            await asyncio.sleep(0.01)
    [(patience_ms,)] = store._writer.execute("PRAGMA busy_timeout").fetchall()
    assert patience_ms == store_module.BUSY_TIMEOUT_MS
    await store.commit([(b"key", b"after")])
    await store.close()


@pytest.mark.quick
async def test_an_old_sqlite_never_copies_the_log_while_somebody_commits(tmp_path, monkeypatch):
    """A bug in those SQLite versions could lose the commit."""
    monkeypatch.setattr(store_module, "CHECKPOINTS_BESIDE_COMMITS", False)
    monkeypatch.setattr(store_module, "CHECKPOINT_WRITES", 10)
    threads: dict[str, set[int]] = {"commit": set(), "checkpoint": set()}

    def watched(what, function):
        def call(*arguments):
            threads[what].add(threading.get_ident())
            return function(*arguments)

        return call

    monkeypatch.setattr(store_module, "_apply", watched("commit", store_module._apply))
    monkeypatch.setattr(store_module, "_copy_log", watched("checkpoint", store_module._copy_log))
    store = SqliteStore(tmp_path / "a.sqlite")
    for number in range(100):
        await store.commit([(b"%d" % number, b"value")])
    await store.close()
    assert 1 == len(threads["commit"])
    assert threads["commit"] == threads["checkpoint"]


@pytest.mark.quick
def test_a_file_system_without_wal_support_is_refused(tmp_path, monkeypatch):
    """SQLite only answers with another mode, in which reads wait for commits."""
    connect = sqlite3.connect

    def without_shared_memory(path, **options):
        opened: sqlite3.Connection = connect(f"file:{path}?vfs=unix-dotfile", uri=True, **options)
        return opened

    monkeypatch.setattr(sqlite3, "connect", without_shared_memory)
    with pytest.raises(OSError, match=r"cannot open .*a\.sqlite: .*use a local disk"):
        SqliteStore(tmp_path / "a.sqlite")


@pytest.fixture
def on_disk():
    """A directory on a disk, which `tmp_path` need not be."""
    with TemporaryDirectory(prefix="peerdisco-") as directory:
        yield Path(directory)


@pytest.mark.skipif(not hasattr(os, "RWF_NOWAIT"), reason="this machine tells nothing of its cache")
async def test_the_files_of_a_crashed_store_are_evicted_from_the_page_cache(on_disk):
    """After a failed sync the cache may hold what the disk does not."""
    other, path = on_disk / "other", on_disk / "a.sqlite"
    for file in (other, path, Path(f"{path}-wal")):
        file.write_bytes(bytes(1 << 16))
        with file.open("rb") as written:
            os.fsync(written.fileno())
    with other.open("rb") as written:
        os.posix_fadvise(written.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    if is_cached(other):
        pytest.skip("this machine keeps temporary files in memory")
    assert is_cached(path)
    store_module._evict_from_cache(path)
    assert not is_cached(path)


def is_cached(file):
    with file.open("rb") as opened:
        try:
            return bool(os.preadv(opened.fileno(), [bytearray(4096)], 0, os.RWF_NOWAIT))
        except BlockingIOError:
            return False


@pytest.mark.quick
async def test_a_quiet_store_gives_the_space_of_its_log_back(tmp_path, monkeypatch):
    monkeypatch.setattr(store_module, "QUIET_S", 0.01)
    store, log = SqliteStore(tmp_path / "index.sqlite"), tmp_path / "index.sqlite-wal"
    try:
        await store.commit([(b"%d" % number, bytes(1 << 16)) for number in range(40)])
        async with asyncio.timeout(60):
            while log.stat().st_size:  # noqa: ASYNC110 - another thread empties it
                await asyncio.sleep(0.01)
        assert bytes(1 << 16) == store.get(b"39")
    finally:
        await store.close()


@pytest.mark.ci
@pytest.mark.parametrize("is_old", [False, True])
async def test_shrinking_returns_the_space_of_deleted_values(tmp_path, checkpoints, is_old):
    path = tmp_path / "index.sqlite"
    if is_old:
        with contextlib.closing(sqlite3.connect(path)) as old:
            old.execute("CREATE TABLE map (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")
    rows = [(b"%03d" % number, os.urandom(50_000)) for number in range(200)]
    store = SqliteStore(path)
    await store.commit(rows)
    await store.close()
    assert path.stat().st_size > 10e6
    store = SqliteStore(path)
    await store.commit([(key, None) for key, _ in rows[:180]])
    await asyncio.gather(store.shrink(), store.commit([(b"new", b"1")]))
    assert path.stat().st_size < 2.5e6
    assert store.scan(b"", b"~") == [*rows[180:], (b"new", b"1")]
    await store.close()
