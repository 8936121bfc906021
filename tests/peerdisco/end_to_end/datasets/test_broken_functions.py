"""On real nodes, `max_bad_records` skips no good row when a function stops working."""

import pytest

pytest.importorskip("duckdb")

from peerdisco import Job, JobError, from_items, increment_counter, per_process, read

ROWS = 16


class Refused(Exception):
    """An exception class of the program, which reaches the workers by value."""


class Model:
    """Like CUDA after an assertion, it fails for good once it has seen a bad row."""

    def __init__(self, *bad):
        self.bad = set(bad)
        self.is_broken = False

    def __call__(self, argument):
        numbers = argument if isinstance(argument, list) else [argument]
        self.is_broken |= not self.bad.isdisjoint(numbers)
        if self.is_broken:
            raise RuntimeError("the device has reported an assertion")
        increment_counter("rows", len(numbers))
        return argument


@pytest.fixture
def numbers(cluster):
    return from_items(list(range(ROWS)), tasks=1, peer=cluster)


@pytest.mark.ci("batches")
@pytest.mark.parametrize(
    ("batch_rows", "bad"),
    [(4, [6]), (4, [0, 11]), (0, [0]), (0, [8, 9, 15])],
    ids=["batches", "first batch", "first row", "rows"],
)
def test_only_the_rows_that_break_a_process_are_skipped(numbers, batch_rows, bad):
    model = per_process(Model, *bad)
    query = (
        numbers.map_batches(model, format="rows", rows=batch_rows, parallel=True)
        if batch_rows
        else numbers.map(model, parallel=True)
    )
    rows = query.collect(max_bad_records=ROWS)
    assert [n for n in range(ROWS) if n not in bad] == list(rows)
    assert {"rows": ROWS - len(bad)} == rows.jobs[0].counters()
    errors = [record.error for record in rows.jobs[0].bad_records()]
    assert [True] * len(bad) == ["RuntimeError: the device has" in error for error in errors]


@pytest.mark.ci
@pytest.mark.parametrize("has_cache", [False, True])
def test_processes_that_lose_their_connections_lose_no_row(numbers, tmp_path, has_cache):
    restarted = tmp_path / "restarted"

    class Lookup:
        def __init__(self):
            self.is_old = not restarted.exists()
            self.known = set()

        def __call__(self, n):
            if has_cache and n in self.known:
                return n
            if n == 11:
                restarted.touch()
            if self.is_old and restarted.exists():
                raise RuntimeError("the connection is closed")
            self.known.add(n)
            return n

    query = numbers.map(per_process(Lookup), parallel=True, task_rows=ROWS if has_cache else 1)
    rows = query.collect(max_bad_records=ROWS)
    assert list(range(ROWS)) == list(rows)


def test_a_lasting_outage_fails_the_job_with_advice(numbers, tmp_path):
    expired = tmp_path / "expired"

    def ask(n):
        if n == 11:
            expired.touch()
        if expired.exists():
            raise RuntimeError("the key has expired")
        return n

    with pytest.raises(JobError, match=r"(?s)the key has expired.*raise ValueError"):
        numbers.map(ask, parallel=True).collect(max_bad_records=ROWS, retries=1)


@pytest.mark.ci
def test_the_classes_of_the_program_blame_their_rows(numbers):
    def check(n):
        class Local(Exception):
            pass

        if n >= ROWS - 3:
            raise Refused if n % 2 else Local
        return n

    assert ROWS - 3 == numbers.map(check).count(max_bad_records=3)


@pytest.mark.ci("plain")
@pytest.mark.parametrize("parallel", [None, True], ids=["plain", "parallel"])
def test_a_step_without_a_success_fails_until_it_is_fixed(cluster, numbers, tmp_path, parallel):
    def parse(n):
        return n + int((tmp_path / "setting").read_text())

    tag = f"tag://parsed-{parallel}"
    from_items([7], peer=cluster).write(tag)
    (tmp_path / "setting").write_text("invalid")
    query = numbers.map(parse, parallel=parallel)
    options = {"mode": "replace", "max_bad_records": 100}
    for _ in range(2):
        with pytest.raises(JobError, match=r"no call of the step 'map parse'.* 16 rows") as failed:
            query.write(tag, cache=True, **options)
    assert 1 == read(tag, peer=cluster).count()
    (tmp_path / "setting").write_text("0")
    query.write(tag, resume=failed.value.job, **options)
    assert ROWS == read(tag, peer=cluster).count()


@pytest.mark.parametrize("first_limit", [0, 10])
def test_reused_tasks_count_as_successes(cluster, first_limit):
    def run(lines, limit):
        inputs = [f"raw://{line}" for line in lines]
        mapper = lambda line, _: [(int(line), first_limit)]  # noqa: E731
        job = Job(peer=cluster).run(input=inputs, map=mapper, cache=True, max_bad_records=limit)
        return list(job.result())

    assert run("1", first_limit) == run("1abcd", 10)
    with pytest.raises(JobError, match="no call of the step 'map'"):
        run("abcd", 10)
