"""Report the busiest pages and the server errors in Apache or nginx access logs, with SQL.

    python log_analytics.py [LOG ...]

Each log is a path, pattern or URL, and may be compressed. Its lines have the common or combined
format, perhaps with a virtual host before them or further fields after them. Other lines are
counted and skipped. Without arguments, the program generates a log.
"""

import argparse
import random
from pathlib import Path
from tempfile import TemporaryDirectory

from peerdisco import query, read

TEXT = r'(?:[^"\\]|\\.)*'
"""The text between quotes, in which Apache escapes a quote with a backslash."""
LINE = (
    r"^(?:\S+:\d+ |[\w.-]+ )?([\w:][\w.:%-]*) "  # the client, perhaps after a virtual host
    rf'\S+ (?:""|[^"\[]+) \[([^\]]+)\] "({TEXT})" '
    r"(\d{3}) (\d{1,18}|-)"
    rf'(?: "{TEXT}" "{TEXT}"(?: (?:"{TEXT}"|[^\s"]+))*)?\s*$'
)

PARSE = r"""
    with fields as (
        select regexp_extract(value, $line, ['client', 'time', 'request', 'status', 'bytes']) as f
        from lines
    )
    select
        f.client as client,
        try_strptime(f.time, '%d/%b/%Y:%H:%M:%S %z') at time zone 'UTC' as time,
        -- Scanners send requests that name no page, which the server logs all the same.
        coalesce(nullif(regexp_extract(f.request, '^[A-Z]+ ([^ ?]+)', 1), ''), '-') as page,
        try_cast(f.status as integer) as status,
        coalesce(try_cast(f.bytes as bigint), 0) as bytes
    from fields
"""
REPORTS = {
    "Busiest pages": """
        select count(*) as requests, count(distinct client) as clients, sum(bytes) as bytes,
            count(*) filter (status between 400 and 499) as refused,
            count(*) filter (status >= 500) as failed, page
        from requests group by page order by requests desc, page limit 10
    """,
    "Hours with the most server errors (UTC)": """
        select strftime(time, '%Y-%m-%dT%H') as hour, count(*) as failed, page
        from requests where status >= 500 group by all order by failed desc, hour, page limit 5
    """,
}


def make_log(path: Path, count: int) -> None:
    """Write a day's log, in which /pay fails from 14:00 to 15:00 and some lines are cut short."""
    rng = random.Random(2)
    with path.open("w") as log:
        for number in range(count):
            hour, minute = divmod(number * 24 * 60 // count, 60)
            page = rng.choice(["/", "/search?q=tea", "/cart", "/pay"])
            status = 503 if page == "/pay" and hour == 14 else 200
            line = (
                f"192.0.2.{rng.randrange(256)} - - [04/May/2026:{hour:02}:{minute:02}:00 +0000] "
                f'"GET {page} HTTP/1.1" {status} {rng.randrange(9000)} "-" "Mozilla/5.0"'
            )
            print(line[:40] if number % 1000 == 0 else line, file=log)


def report(logs: list[str]) -> None:
    # Parse the lines once, and keep the result in the cluster for all queries.
    parsed = query(PARSE, lines=read(logs, "text"), line=LINE).persist()
    requests = parsed.filter("time is not null")
    count = requests.count()
    print(f"Requests: {count}. Skipped lines: {parsed.count() - count}.")
    if not count:
        raise SystemExit("no line has the common or combined log format: adapt LINE to your logs")
    for title, text in REPORTS.items():
        result = query(text, requests=requests)
        print(f"\n{title}")
        for *numbers, page in [result.columns, *result.collect().rows()]:
            shown = page if page.isprintable() else repr(page)
            print(*(f"{number:>13}" for number in numbers), "", shown)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("logs", nargs="*", help="a path, pattern or URL")
    logs = parser.parse_args().logs
    with TemporaryDirectory() as folder:
        sample = Path(folder) / "access.log"
        if not logs:
            make_log(sample, 20_000)
        report(logs or [str(sample)])
