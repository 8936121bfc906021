"""Tables on their way through jobs, judged by what pyarrow and pandas make of the whole."""

import csv
import datetime as dt
import io
import math
import pickle
from decimal import Decimal
from functools import partial
from tempfile import TemporaryDirectory

import pytest
from hypothesis import example
from hypothesis import strategies as st

from peerdisco import DDFS, BadInput
from peerdisco.functions import arrow_reader, parquet_reader
from tests.differential.entrances import ENTRANCES, partition_counts
from tests.differential.examples import MINUTES, differential

pa = pytest.importorskip("pyarrow")
pd = pytest.importorskip("pandas")
parquet = pytest.importorskip("pyarrow.parquet")
pytest.importorskip("polars")

from tests.differential.table_functions import (  # noqa: E402 - it needs pyarrow
    as_pairs,
    in_library,
    keyed,
    passed_on,
    unpickled_pair,
)

LARGE = 2**60
LEVELS = ["low", "mid", "high"]
DAY = dt.date(2026, 3, 29)
NOON = dt.datetime.fromisoformat("2026-03-29T12:00:00.000001")
NANO = pd.Timestamp("1969-12-31T23:59:59.999999999")
MONTHS = [pd.Period("2026-01"), pd.Period("1969-12")]


def typed(kind):
    return partial(pa.array, type=kind)


def by_pandas(dtype):
    return lambda values: pa.array(pd.Series(values, dtype=dtype))


KEYS = {
    "small": (typed(pa.int8()), [0, 1, -128]),
    "large": (typed(pa.int64()), [LARGE + 1, LARGE + 2, -(2**63), 7]),
    "unsigned": (typed(pa.uint64()), [2**64 - 1, 2**64 - 2, 0]),
    "float": (typed(pa.float64()), [0.1, 1.0, math.inf]),
    "truth": (typed(pa.bool_()), [True, False]),
    "text": (typed(pa.string()), ["", "ada", "李", 'a,"b"\n', "007"]),
    "bytes": (typed(pa.binary()), [b"", b"\xff\0"]),
    "decimal": (typed(pa.decimal128(30, 2)), [Decimal("0.10"), Decimal(f"{LARGE}.01")]),
    "date": (typed(pa.date32()), [DAY, dt.date(1, 1, 1)]),
    "moment": (typed(pa.timestamp("ns")), [NOON, NANO]),
    "zoned": (typed(pa.timestamp("us", "Europe/Oslo")), [NOON.replace(tzinfo=dt.UTC)]),
    "duration": (typed(pa.duration("us")), [dt.timedelta(days=-1, microseconds=1)]),
    "time": (typed(pa.time64("us")), [NOON.time()]),
    "category": (by_pandas("category"), ["b", "a"]),
    "level": (by_pandas(pd.CategoricalDtype(LEVELS, ordered=True)), LEVELS),
    "month": (by_pandas("period[M]"), MONTHS),
    "span": (by_pandas("interval[float64]"), [pd.Interval(0.0, 1.0), pd.Interval(0.0, 2.5)]),
}
PERSON = pa.struct({"name": pa.string(), "id": pa.int64(), "seen": pa.timestamp("us", "UTC")})
KINDS = KEYS | {
    "nothing": (typed(pa.null()), [None]),
    "numbers": (typed(pa.list_(pa.int64())), [[], [LARGE + 1, None], [3]]),
    "words": (typed(pa.list_(pa.list_(pa.string()))), [[], [[]], [["a", None], None]]),
    "person": (
        typed(PERSON),
        [{"name": "ada", "id": LARGE + 1, "seen": NOON.replace(tzinfo=dt.UTC)}, {"name": None}],
    ),
}
"""By the name of a column: what makes its array, and its values besides None."""
OF_PANDAS = ("month", "span")


@st.composite
def tables(draw):
    """A library, key columns, and parts of a table whose column `row` numbers its rows."""
    library = draw(st.sampled_from(["arrow", "arrow", "pandas", "pandas", "polars"]))
    known = [name for name in KINDS if library != "polars" or name not in OF_PANDAS]
    some_keys = st.sampled_from([name for name in known if name in KEYS])
    keys = draw(st.lists(some_keys, min_size=1, max_size=2, unique=True))
    names = dict.fromkeys([*keys, *draw(st.lists(st.sampled_from(known), max_size=5))])
    sizes = draw(st.lists(st.sampled_from([3, 0, 1, 6]), min_size=1, max_size=3))
    count = sum(sizes)
    columns = {"row": pa.array(range(count), pa.int32())}
    for name in names:
        array, values = KINDS[name]
        column = st.lists(st.sampled_from([*values, None]), min_size=count, max_size=count)
        columns[name] = array(draw(column))
    whole = pa.table(columns)
    parts = [
        whole.slice(sum(sizes[:number]), size).select(draw(st.permutations(list(columns))))
        for number, size in enumerate(sizes)
    ]
    return library, keys, parts


def file_of(table, form):
    file = io.BytesIO()
    if form == "parquet":
        parquet.write_table(table, file, row_group_size=4)
    else:
        with (pa.ipc.new_file if form == "arrow" else pa.ipc.new_stream)(file, table.schema) as out:
            out.write_table(table, 2)
    return file.getvalue()


def plain(value):
    """A value of any library, such that equal ones are equal, and 1 is not 1.0."""
    if isinstance(value, dict):
        return {name: plain(one) for name, one in value.items()}
    if isinstance(value, list | tuple) or getattr(value, "ndim", 0):
        return [plain(one) for one in value]
    if pd.isna(value):
        return None
    value = value.item() if hasattr(value, "item") else value
    if isinstance(value, dt.datetime):
        return value, value.utcoffset()
    return (value, "float") if isinstance(value, float) else value


def rows_of(table):
    """The rows of a table or a DataFrame, in the order of their numbers."""
    if isinstance(table, pa.Table):
        columns = {
            name: table[name].to_pandas() if name in OF_PANDAS else table[name].to_pylist()
            for name in table.column_names
        }
    else:
        columns = {name: list(column.array) for name, column in table.items()}
    rows = [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]
    return sorted(map(plain, rows), key=lambda row: row["row"])


def run(site, case, entrance, form, **arguments):
    """The records that a job makes of a case, and the rows of the whole table."""
    library, keys, parts = case
    files = [(f"{number}.{form}", file_of(part, form)) for number, part in enumerate(parts)]
    reader = partial(parquet_reader, batch_rows=2) if form == "parquet" else arrow_reader
    params = {"library": library, "keys": keys, "through": arguments.pop("through", "")}
    outcome = site.run(entrance, files, map_reader=reader, map=keyed, params=params, **arguments)
    usual = ("spreadsheet", "in different orders")  # of "-1 day", and of the shuffled columns
    others = [text for text in outcome.warnings if not any(one in text for one in usual)]
    assert ("", []) == (outcome.refusal, others)
    whole = pa.concat_tables(part.select(parts[0].column_names) for part in parts)
    whole = in_library(whole, library)
    return outcome.records, rows_of(whole.to_arrow() if library == "polars" else whole)


def in_all_forms(records):
    with TemporaryDirectory() as folder:
        records.save(f"{folder}/saved.parquet")
        records.save(f"{folder}/saved.csv")
        with open(f"{folder}/saved.csv", newline="", encoding="utf-8") as file:
            cells = sorted(csv.DictReader(file), key=lambda row: int(row["row"]))
        saved = parquet.read_table(f"{folder}/saved.parquet")
    table, frame = records.to_arrow(), records.to_pandas()
    for field in table.schema:  # beside missing ones, integers are floats if none is rounded
        if pa.types.is_integer(field.type) and frame[field.name].hasnans:
            frame[field.name] = frame[field.name].convert_dtypes()
    return table, frame, saved, cells


# A job on a node takes seconds to load these libraries, so usual runs have few of them.
# `chunk` refuses Parquet and Arrow files.
ON_A_NODE = [name for name in ENTRANCES if name not in ("inline", "chunked")]
WAYS = {
    "case": tables(),
    "entrance": st.sampled_from(["inline"] * 15 + ON_A_NODE if MINUTES else ["inline"]),
    "form": st.sampled_from(["parquet", "parquet", "arrow", "arrows"]),
    "partitions": partition_counts,
}


@differential(20, through=st.sampled_from(["arrow", "pandas"]), sort=st.booleans(), **WAYS)
def test_tables_come_back_as_they_were(site, case, entrance, form, partitions, through, sort):
    options = {"partitions": partitions, "through": through, "sort": sort}
    found, expected = run(
        site, case, entrance, form, reduce=passed_on, collect=in_all_forms, **options
    )
    table, frame, saved, cells = found
    _, keys, parts = case
    assert {*parts[0].column_names, "partition"} == set(table.column_names) == set(frame.columns)
    for one in (table, frame, saved):
        rows = rows_of(one)
        places = {(repr([row[key] for key in keys]), row.pop("partition")) for row in rows}
        assert expected == rows
        assert len(dict(places)) == len(places), "equal keys meet"
    for name in {"large", "unsigned", "text", "month", "level"} & set(table.column_names):
        texts = ["" if row[name] is None else str(row[name]) for row in expected]
        assert texts == [row[name] for row in cells]
    if "level" in frame and case[0] != "polars" and frame["level"].notna().any():
        assert max(frame["level"].dropna(), key=LEVELS.index) == frame["level"].max()


def months(form):
    """A case in which the tasks meet a type of pandas before they have loaded that library."""
    table = pa.table({"row": [0, 1], "month": KEYS["month"][0](MONTHS)})
    return {"case": ("pandas", ["month"], [table]), "form": form, "partitions": 2, "reduces": True}


@differential(10, reduces=st.booleans(), **WAYS)
@example(**months("parquet"), entrance="sent")
def test_the_fields_of_pairs_are_the_same_columns_in_every_row(
    site, case, entrance, form, partitions, reduces
):
    options = {"reduce": as_pairs, "partitions": partitions} if reduces else {}
    pairs, expected = run(site, case, entrance, form, **options)
    _, keys, parts = case

    def pair(row, order):
        fields = [[row[key] for key in keys], [row[name] for name in order if name not in keys]]
        return [some if len(some) > 1 else some[0] for some in fields]

    found = list(map(plain, pairs))
    assert len(expected) == len(found)
    orders = [part.column_names for part in parts]
    assert any(all(pair(row, order) in found for row in expected) for order in orders)


MIXED = [
    *(None, 1, LARGE + 1, 2**63, 0.5, "a", b"a", Decimal("0.1"), DAY, NOON, NANO, MONTHS[0]),
    *(NOON.replace(tzinfo=dt.UTC), dt.timedelta(1), [DAY], [NOON], {"a": DAY}, {"a": 1}),
]


def converted(records):
    """The values by pandas and by Arrow; None if Arrow refuses them."""
    frame = records.to_pandas(["row", "value"])
    try:
        return frame, records.to_arrow(["row", "value"])
    except BadInput:
        return frame, None


@differential(25, values=st.lists(st.sampled_from(MIXED), min_size=1, max_size=3))
def test_pairs_become_a_table_of_the_same_values_or_are_refused(site, values):
    text = "".join(pickle.dumps(pair).hex() + "\n" for pair in enumerate(values))
    outcome = site.run("inline", [("a", text.encode())], map=unpickled_pair, collect=converted)
    frame, table = outcome.records
    assert values == [
        None if one is pd.NA or one is pd.NaT or one != one else one
        for one in frame.sort_values("row")["value"].tolist()
    ]
    if table is None:
        present = [one for one in values if one is not None]
        assert len(set(map(repr, present))) > 1 or present[0] == 2**63
    elif MONTHS[0] not in values:
        assert values == table.sort_by("row")["value"].to_pylist()


CITIES = ["Oslo", "São Paulo", "a/b=c%20", "12", None]


@pytest.mark.ci
@differential(
    12,
    rows=st.lists(st.tuples(st.sampled_from([2026, -1]), st.sampled_from(CITIES)), max_size=5),
    by=st.sampled_from([["year"], ["city"], ["city", "year"], []]),
    columns=st.sampled_from([None, ["city", "row"], ["row", "year"]]),
    entrance=st.sampled_from(["folder", "bucket", "push"]),
)
def test_a_folder_is_the_table_that_was_written(site, rows, by, columns, entrance, monkeypatch):
    def table_in(trial):
        return trial.site.folder / trial.name / "sales"

    def whole_folder(form, trial, arguments):
        return trial.submit([form.format(table_in(trial))], arguments | {"runner": "inline"})

    def push(trial, arguments):
        trial.paths = [table_in(trial)]
        return trial.submit(trial.store(DDFS.push), arguments | {"runner": "inline"})

    monkeypatch.setitem(ENTRANCES, "push", push)
    for name, form in (("folder", "{}"), ("bucket", "local://{}/")):
        monkeypatch.setitem(ENTRANCES, name, partial(whole_folder, form))
    if entrance == "push":  # the tasks of a tag do not know which values the other files have
        rows = [row for row in rows if row[1] != "12"]
    years, cities = zip((2026, "Oslo"), *rows, strict=True)
    whole = pa.table({"row": range(len(years)), "year": years, "city": cities})
    files = [("sales/_SUCCESS", b""), ("sales/._SUCCESS.crc", b"crc\0")]
    with TemporaryDirectory() as folder:

        def keep(file):
            with open(file.path, "rb") as written:
                files.append((file.path.replace(folder, "sales"), written.read()))

        parquet.write_to_dataset(whole, folder, partition_cols=by, file_visitor=keep)
    outcome = site.run(
        entrance,
        sorted(files),
        map_reader=partial(parquet_reader, columns=columns),
        map=keyed,
        params={"library": "arrow", "keys": []},
        collect=lambda records: records.to_arrow(),
    )
    assert ("", []) == (outcome.refusal, outcome.warnings)
    assert rows_of(whole.select(columns or whole.column_names)) == rows_of(outcome.records)
    assert columns in (None, outcome.records.column_names)
