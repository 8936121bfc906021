"""A doubt about a column stops the queries that depend on it. A doubt about rows stops all."""

import gzip
import json
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import feather, parquet

from peerdisco import DDFS, BadInput, BadQuery, from_items, query, read
from peerdisco.dataset.sources.csv import source as csv_source

HERE = {"runner": "inline"}


@pytest.fixture
def put(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(name, text):
        Path(name).write_bytes(gzip.compress(text.encode()) if ".gz" in name else text.encode())
        return name

    return write


def first(dataset, **options):
    return next(iter(dataset.take(1, **options or HERE)[0].values()))


@pytest.fixture
def sales(put):
    return read(put("sales.csv", "id,amount\n1,9\n2,100\n3,-\n4,25\n"))


ORDERED = {
    "sort": lambda sales: sales.sort("amount desc"),
    "comparison": lambda sales: sales.filter("amount < '50'"),
    "renamed": lambda sales: sales.rename(n="amount").limit(9).agg(top="max(nullif(n, '-'))"),
    "function": lambda sales: sales.filter(bool).distinct("id", keep="amount"),
    "window": lambda sales: sales.with_columns(n="rank() over (order by amount)"),
    "join": lambda sales: sales.join(sales, on="id", suffix="_r").sort("amount_r"),
    "sql": lambda sales: query("select arg_max(id, a) from (select id, amount a from s)", s=sales),
    "union": lambda sales: from_items([{"amount": "a"}]).union(sales).sort("amount"),
    "map": lambda sales: sales.map(dict).map(dict).sort("amount"),
    "persist": lambda sales: sales.persist(**HERE).sort("amount"),
}


@pytest.mark.ci("sort", "sql")
@pytest.mark.parametrize("name", ORDERED)
def test_numbers_with_a_dash_are_not_ordered_as_text(sales, name):
    with pytest.raises(BadQuery, match=r"'amount' is read as text.*null_values=\['-'\]"):
        ORDERED[name](sales).collect(**HERE)


def test_numbers_with_a_dash_can_be_shown_copied_matched_and_cast(sales):
    sales.sort("id desc").write("copy.parquet", **HERE)
    assert 1 == sales.filter("amount = '-'").count(**HERE)
    assert 4 == sales.group_by("amount").count().distinct().limit(9).count(**HERE)
    assert 100 == first(sales.agg(top="max(try_cast(amount as int))"))
    assert 3 == first(sales.agg(top="max(length(amount))"))
    assert 100 == first(
        sales.map(lambda row: {"amount": int(row["amount"].strip("-") or 0)}).sort("amount desc")
    )
    assert "9" == first(query("select (select amount from s where id = 1)", s=sales))
    assert [("1", "4"), (None, None)] == [(r["min"], r["max"]) for r in sales.describe(**HERE)]
    for compute in (
        lambda: sales.agg(n="sum(amount)"),
        lambda: query("select sum(amount) from s", s=sales),
    ):
        with pytest.raises(BadQuery, match="null_values="):
            compute()


@pytest.mark.ci
def test_an_ambiguous_date_stops_only_the_queries_that_use_it(put):
    days = read(put("days.csv", "day,n\n01/02/2026,5\n"))
    assert 5 == first(days.rename(d="day").with_columns(m="month(d)").agg(n="sum(n)"))
    assert 1 == first(query("select count(*) from 'days.csv' where n > 1"))
    uses = (
        days,
        days.filter("month(day) = 1").select("n"),
        days.map(len),
        days.distinct().select("n"),
    )
    for used in uses:
        with pytest.raises(BadQuery, match="'day' can be read in two ways"):
            used.collect(**HERE)


@pytest.mark.ci("csv")
@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_a_renamed_column_is_not_used_without_its_other_name(put, form):
    for month, row in enumerate([{"amount": 10}, {"euros": 20}]):
        from_items([{"id": month, **row}]).write(f"{month}.{form}", **HERE)
    months = read(f"*.{form}")
    for result in (
        months.agg(n="sum(amount)"),
        months.select("euros"),
        months.filter("amount > 1"),
    ):
        with pytest.raises(BadQuery, match=r"has no column.*schema="):
            result.collect(**HERE)
    assert 2 == months.count(**HERE) == len(months.collect(**HERE))
    assert 30 == first(months.agg(n="sum(coalesce(amount, euros))"))
    assert 10 == first(read(f"*.{form}", schema={"amount": int}).agg(n="sum(amount)"))
    from_items([{"id": 1, "amount": 20, "note": "new"}]).write(f"1.{form}", **HERE)
    assert 1 == first(read(f"*.{form}").filter("amount > 1").agg(n="count(note)"))


SHOPS = "shop,amount\nnorth,10\nsouth,20\nwest,40\n"


@pytest.mark.ci("Total,70")
@pytest.mark.parametrize(
    "ending", ["Total,70", '"Grand total:",1\r\n\r\n', ",70", "Total sales,70\nSource: us,\n"]
)
def test_a_total_needs_a_footer(put, ending):
    count = len(ending.strip().splitlines())
    with pytest.raises(BadInput, match=f"looks like a total. Pass footer={count} "):
        read(put("a.csv", SHOPS + ending))
    assert 70 == first(read("a.csv", footer=count).agg(n="sum(amount)"))
    assert 3 + count == first(query("select count(*) from read_csv('a.csv', footer=0)"))


@pytest.mark.parametrize("ending", ["Total,25", "Total Wine,90", "Totally,70", "Total,70\neast,1"])
def test_a_row_that_only_resembles_a_total_is_data(put, ending):
    assert 3 < read(put("a.csv", SHOPS + ending)).count(**HERE)


@pytest.mark.parametrize(
    ("ending", "footer"),
    [
        ("2026-01-01,All,70,3", 1),
        (",Net total,70,", 1),
        ("All,Total,70,9", 1),
        (",,70,3", 1),
        (",总计,70,3", 1),
        (",Total,70,\n,Average,23.33,\n,Rows,3,", 3),
        ("2026-01-01,All Saints,71,3", 0),
        ("2026-01-01,east,70,9", 0),
        ("2026-01-01,Total,25,3", 0),
        (",Average,5,3", 0),
    ],
)
def test_the_numbers_decide_if_a_label_only_hints_at_a_total(put, ending, footer):
    rows = "".join(f"2026-01-01,s{n},{n},{2 + n // 20}\n" for n in (10, 20, 40))
    put("a.csv", "day,shop,amount,price\n" + rows + ending)
    if footer:
        with pytest.raises(BadInput, match=f"Pass footer={footer} "):
            read("a.csv")
    else:
        assert 4 == read("a.csv").count(**HERE)


def test_the_margin_of_a_large_pivot_table_is_a_total(put):
    rows = "".join(f"shop {n},2\n" for n in range(30_000))
    with pytest.raises(BadInput, match="Pass footer=1"):
        read(put("a.csv", f"shop,amount\n{rows}All,60000\n"))


def test_a_footer_does_not_skip_the_data_of_a_file_without_a_total(put):
    put("a.csv", SHOPS + "Total,70\n")
    put("b.csv", SHOPS)
    with pytest.raises(BadInput, match=r"b\.csv ends with data"):
        read("*.csv", footer=1)


def test_a_total_in_a_file_that_appears_after_read_is_refused(put):
    put("a.csv", SHOPS)
    shops = read("*.csv")
    put("b.csv", SHOPS + "Total,70\n")
    with pytest.raises(BadInput, match="looks like a total"):
        shops.count(**HERE)


@pytest.mark.parametrize("name", ["a.csv", "a.csv.gz", "tag://doubts:total"])
def test_a_total_is_found_and_skipped_at_any_size(put, nodes, monkeypatch, name):
    monkeypatch.setattr(csv_source, "SAMPLE_BYTES", 1)
    text = "shop,amount\n" + "".join(f"shop {n * n},2\n" for n in range(30_000)) + "Total,60000\n"
    peer = nodes[0].address
    if name.startswith("tag"):
        DDFS(peer).chunk("doubts:total", [put("a.csv", text)], chunk_size=100_000)
    else:
        put(name, text)
    with pytest.raises(Exception, match="Pass footer=1"):
        read(name, peer=peer).count()
    total = read(name, footer=1, peer=peer).agg(n="sum(amount)")
    assert 60_000 == first(total, split_size=100_000)


@pytest.mark.ci
@pytest.mark.parametrize(
    "text",
    [
        "a@example.org,2026-01-01\nb@example.org,2026-01-02\n",
        "ann,1\nbob,\ncy,3\n",
        "ann;1,5\nbob;2,5\n",
        "name,city\nann,Oslo,red\nbob,Rome,blue\ncy,Bern,green\n",
    ],
)
def test_a_first_row_that_may_be_data_is_not_taken_for_the_header(put, text):
    with pytest.raises(BadInput, match="header="):
        read(put("a.csv", text))


@pytest.mark.filterwarnings("ignore:.*the header is taken from")
def test_files_with_different_title_lines_are_read_together(put, nodes):
    for number, title in enumerate(["", "Report\n", "Sales, by day\n\nMarch\n"]):
        put(f"{number}.csv", title + "shop,2026-01-01,n\n" + "north,1,2\n" * 20_000)
    days = read("*.csv", peer=nodes[0].address)
    assert 60_000 == days.count(**HERE) == days.count(split_size=70_000)


@pytest.mark.ci
def test_quotes_do_not_join_the_rows_of_a_tab_separated_file(put):
    put("a.tsv", 'id\ttitle\n1\t"Heroes\n2\tsingle 12"\n')
    with pytest.raises(BadInput, match="a quote joins 2 lines"):
        read("a.tsv")
    assert [2, 1] == [read("a.tsv", quoting=choice).count(**HERE) for choice in (False, True)]
    assert 1 == first(query("""select count(*) from read_csv('a.tsv', quote='"')"""))
    assert 1 == read(put("b.tsv", 'id\ttext\tn\n1\t"two\nlines"\t5\n')).count(**HERE)


def test_partition_values_keep_their_zeros_except_in_times(put):
    Path("t/shop=007/Month=01").mkdir(parents=True)
    parquet.write_table(pa.table({"n": [1]}), "t/shop=007/Month=01/a.parquet")
    assert [{"n": 1, "shop": "007", "Month": 1}] == read("t").take(1, **HERE)
    assert 7 == first(read("t", schema={"shop": int}).select("shop"))


@pytest.mark.ci("a.jsonl")
@pytest.mark.parametrize("name", ["a.jsonl", "a.csv"])
def test_a_declared_json_column_keeps_its_values(put, name):
    put("a.jsonl", '{"size": 5}\n{"size": {"width": 2}}\n')
    put("a.csv", 'size\n5\n"{""width"": 2}"\n')
    sizes = read(name, schema={"size": "json"})
    sizes.write("out.jsonl", **HERE)
    written = [json.loads(line)["size"] for line in Path("out.jsonl").read_text().splitlines()]
    assert [5, {"width": 2}] == written
    assert [None, "2"] == sizes.select(width="size->>'width'").collect(**HERE)["width"]


@pytest.mark.ci
def test_json_output_refuses_numbers_that_it_would_turn_into_null(put):
    numbers = from_items({"x": [1.0, float("inf"), float("nan")]})
    with pytest.raises(Exception, match="'x' has the number inf, which JSON cannot hold"):
        numbers.write("out.jsonl", **HERE)
    numbers.select(x="if(isfinite(x), x, null)").write("out.jsonl", **HERE)


@pytest.mark.ci
def test_a_string_is_not_rounded_to_the_type_of_a_column(put):
    orders = read(
        put("a.csv", "n,price,day\n2,1.01,2026-01-05\n"), schema={"price": "decimal(5, 2)"}
    )

    def count(condition, value):
        return first(query(f"select count(*) from t where {condition}", t=orders, v=value))

    for condition, value in [
        ("n > $v", "1.5"),
        ("n in (7, $v)", "15e-1"),
        ("price = $v", "1.005"),
        ("day < $v", "2026-01-05 12:00"),
    ]:
        with pytest.raises(BadQuery, match=r"\$v.*given as a string"):
            count(condition, value)
    for condition, value in [
        ("n > $v::double", "1.5"),
        ("n = $v", "2.0"),
        ("price = $v", "1.010"),
        ("day = $v", "2026-01-05 00:00:00"),
        ("n::varchar != $v", "1.5"),
    ]:
        assert 1 == count(condition, value)


def test_text_dates_can_be_the_keys_and_partitions_of_an_upsert(put, nodes):
    days = read(put("a.csv", "day,n\n31/12/25,1\n1/1/26,2\n"), peer=nodes[0].address)
    for rows in (days, from_items(days.to_arrow(), peer=nodes[0].address)):
        for name, options in {"plain": {}, "parts": {"partition_by": "day"}}.items():
            for _ in range(2):
                rows.write(f"tag://doubts:{name}", mode="upsert", key="day", **options)
            assert 2 == read(f"tag://doubts:{name}", peer=nodes[0].address).count()


def test_the_way_of_pandas_to_say_that_there_is_no_header_is_refused(put):
    with pytest.raises(TypeError, match="pass header=False"):
        read(put("a.csv", "ann,Oslo\nbob,Rome\n"), header=None)


@pytest.mark.filterwarnings("ignore:.*have changed since read was called")
@pytest.mark.parametrize("suffix", ["parquet", "arrow"])
def test_a_column_that_is_renamed_after_read_stops_the_queries_that_use_it(tmp_path, suffix):
    def save(name, **columns):
        write = parquet.write_table if suffix == "parquet" else feather.write_feather
        write(pa.table(columns), tmp_path / f"{name}.{suffix}")

    save("a", id=[1], amount=[10])
    months = read(f"{tmp_path}/*.{suffix}")
    save("b", id=[2], amount=[20], note=["added"])
    assert 30 == first(months.agg(n="sum(amount)"))
    save("b", id=[2], euros=[20])
    with pytest.raises(BadQuery, match="has no column 'amount', but has 'euros'"):
        first(months.agg(n="sum(amount)"))
    save("a", id=[1], euros=[10])
    with pytest.raises(BadQuery, match=r"'amount' is gone.*Call read again"):
        first(months.agg(n="sum(amount)"))
    assert 3 == first(months.agg(n="sum(id)"))


def test_given_names_do_not_turn_a_header_into_a_row(put):
    put("a.csv", "north,10\n")
    put("b.csv", SHOPS)
    with pytest.raises(BadInput, match=r"b\.csv begins with the names in header="):
        read("*.csv", header=["Shop", "amount"])
    assert 3 == read("b.csv", header=["shop", "amount"], skip=1).count(**HERE)
    assert 4 == read("b.csv", header=["shop", "amount"], skip=0).count(**HERE)


def test_amounts_in_json_are_not_ordered_as_text(put):
    prices = read(put("a.jsonl", '{"price": "$9.00"}\n{"price": "$10.00"}\n'))
    with pytest.raises(BadQuery, match="ordered as text"):
        first(prices.agg(most="max(price)"))
    assert 10 == first(prices.agg(most="max(replace(price, '$', '')::double)"))
    assert "$9.00" == first(prices.agg(most="max(price::varchar)"))
