"""Writes one table of bicycle trips in the formats that the table tasks read."""

from pathlib import Path

import duckdb

SHEET_ROWS_MAX = 20_000
ROWS_PER_SMALL_FILE = 1200
WIDE_COLUMNS = 150

_TRIPS = """
    select n as trip,
        (hash(n, 'rider') % 80000)::bigint as rider,
        ['Nord', 'Süd', 'Harbour', 'Old Town', 'Campus', 'Airport', 'Mill Lane']
            [(1 + hash(n, 'zone') % 7)::int] as zone,
        'B' || (10000 + hash(n, 'bike') % 6000) as bike,
        (1 + hash(n, 'minutes') % 90)::bigint as minutes,
        (hash(n, 'km') % 25000) / 1000 as km,
        ((hash(n, 'fare') % 4000) / 100)::decimal(8, 2) as fare,
        date '2026-03-01' + (hash(n, 'day') % 28)::int as day,
        timestamp '2026-03-01' + to_seconds((hash(n, 'start') % 2419200)::bigint) as started,
        hash(n, 'member') % 4 > 0 as is_member,
        if(hash(n, 'remark') % 5 > 0, 'dock ' || left(md5(n::varchar), 16), null) as remark
    from range({rows}) numbers(n)"""
_NESTED = """
    select trip, started, remark,
        {'id': rider, 'home': {'zone': zone, 'floor': minutes % 9}} as rider,
        [{'dock': bike, 'minutes': minutes + leg, 'km': km} for leg in range(1 + minutes % 4)]
            as legs
    from trips"""
_QUOTED = """
    select * replace (
        'said "' || remark || '", then left' || if(trip % 40 = 0, chr(10) || 'again', '') as remark)
    from trips"""
_EUROPEAN = """
    select * replace (strftime(day, '%d.%m.%Y') as day, replace(fare::varchar, '.', ',') as fare)
    from (select * exclude (km) from trips)"""
_HISTORY = """
    select trips.* replace (trip + year * {rows} as trip) from range(3) years(year), trips
    order by trip"""
_CHANGES = """
    select * replace (trip + {shift} as trip, minutes + 1 as minutes) from trips
    where trip % 10 = 0"""


def write_inputs(folder: Path, rows: int) -> None:
    """Write all inputs. With 1,200,000 rows, the large text files have about 120 MB each."""
    sensors = ", ".join(
        f"hash(trip, {n}) % 5000{' / 8' * (n % 2)} as s{n}" for n in range(WIDE_COLUMNS)
    )
    readings = ", ".join(f"hash(trip, {n}) % 5000 / 8 as s{n}" for n in range(14))
    twenty = f"select trip, rider, zone, bike, minutes, km, {readings} from trips limit {rows // 2}"
    files = {
        "trips.csv": ("from trips", ""),
        "trips.csv.gz": ("from trips", ""),
        "quoted.csv": (_QUOTED, "(force_quote *)"),
        "european.csv": (_EUROPEAN, "(delimiter ';')"),
        "wide.csv": (f"select zone, {sensors} from trips limit {rows // 8}", ""),
        "twenty.csv": (twenty, ""),
        "twenty.parquet": (twenty, ""),
        "trips.jsonl": (f"from trips limit {rows // 2}", "(format json)"),
        "nested.jsonl": (f"{_NESTED} limit {rows // 3}", "(format json)"),
        "nested.parquet": (_NESTED, ""),
        "trips.parquet": ("from trips", ""),
        "history.parquet": (_HISTORY.format(rows=rows), ""),
        "changes.parquet": (_CHANGES.format(shift=rows // 25), ""),
    }
    with duckdb.connect() as database:
        database.execute(f"create table trips as {_TRIPS.format(rows=rows)}")
        for name, (select, options) in files.items():
            database.execute(f"copy ({select}) to '{folder / name}' {options}")
        sheet = database.sql(
            f"select trip, zone, minutes, km, day from trips limit {SHEET_ROWS_MAX}"
        )
        sheet.df().to_excel(folder / "trips.xlsx", index=False, engine="xlsxwriter")
    header, *lines = (folder / "trips.csv").read_bytes().splitlines(keepends=True)
    (folder / "hourly").mkdir()
    step = min(ROWS_PER_SMALL_FILE, max(1, rows // 100))
    for start in range(0, rows, step):
        part = b"".join([header, *lines[start : start + step]])
        (folder / "hourly" / f"{start:08}.csv").write_bytes(part)
