"""Tables stored in a real cluster and read by jobs."""

import csv
import io

import pytest

from peerdisco import Job, JobError, result_iterator
from peerdisco.client import DDFS
from peerdisco.dataflow.texts.csv_rows import csv_reader


def by_city(row, params):
    yield row["city"], int(row["sold"])


def total(pairs, params):
    from peerdisco.util import kvgroup

    for city, sold in kvgroup(sorted(pairs)):
        yield city, sum(sold)


def test_a_job_reads_the_rows_of_three_tables_by_column(cluster, tmp_path):
    """Each has another order of columns, rows of several lines, and more than one chunk."""
    expected = {"Oslo": 0, "Rome\nItaly": 0}
    for number, columns in enumerate((["city", "sold"], ["sold", "city"], ["city", "x", "sold"])):
        text = io.StringIO(newline="")
        table = csv.DictWriter(text, columns, restval="")
        table.writeheader()
        for sold in range(3000):
            city = list(expected)[sold % 2]
            expected[city] += sold
            table.writerow({"city": city, "sold": sold})
        (tmp_path / f"{number}.csv").write_text(text.getvalue().removesuffix("\r\n"), newline="")
    _, urls = DDFS(cluster).chunk("sales", sorted(tmp_path.iterdir()), chunk_size=10_000)
    assert len(urls) > 6
    job = Job("sales", cluster).run(
        input=["tag://sales"], map=by_city, reduce=total, map_reader=csv_reader
    )
    assert dict(result_iterator(job.wait(timeout=60))) == expected


def test_a_failing_record_is_reported_with_its_file_and_lines(cluster, tmp_path):
    def fails(line, params):
        if "bad" in line:
            raise ValueError(line)
        yield line, 1

    path = tmp_path / "июнь.log"
    path.write_text("fine\n" * 5000 + "bad\n" + "fine\n" * 5000)
    DDFS(cluster).chunk("logs", path, chunk_size=10_000)
    with pytest.raises(JobError) as failure:
        Job("logs", cluster).run(input=["tag://logs"], map=fails).wait(timeout=60)
    assert "at record 1001 of lines 4001 to 6001 of июнь.log (blob:b3-" in str(failure.value)
