"""An undecided column stops the queries that need it. A doubt about rows stops all."""

import gzip
import json
import re
from datetime import UTC, date, datetime, time, timedelta, timezone
from pathlib import Path

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import feather, parquet

from peerdisco import DDFS, BadInput, BadQuery, call, from_items, query, read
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


def column_of(put, values, name="x", **options):
    lines = "".join(f'{number},"{value}"\n' for number, value in enumerate(values))
    return read(put("a.csv", f"id,{name}\n{lines}"), **options)


def pasted(error, after=" the files with "):
    """Return the options that an error advises."""
    text = re.search(f"{after}(.*[]}}])", str(error))[1]
    return eval(f"dict({text})")


DECIDED = {
    "prices": (["12.50", "4.10", "4.5"], [12.5, 4.1, 4.5]),
    "dollars": (["$9.00", "-$1,200.50", "7", "NA"], [9.0, -1200.5, 7.0, None]),
    "euros": (["9,50 €", "1.200,00\xa0€"], [9.5, 1200.0]),
    "whole amounts": (["£9", "£10"], [9, 10]),
    "percentages": (["1.1%", "7 %", "-100%", ""], [0.011, 0.07, -1.0, None]),
    "times": (["9:05", "23:59:01", "1:30 PM"], [time(9, 5), time(23, 59, 1), time(13, 30)]),
    "rare format": (["Sept. 5 2026", "March 12 2026"], [date(2026, 9, 5), date(2026, 3, 12)]),
    "UTC": (["2026-01-05 10:00:00 UTC"], [datetime(2026, 1, 5, 10, tzinfo=UTC)]),
    "zeros": (["12", "007", "-", "9"], None),
    "large": (["12", "9223372036854775808"], None),
    "codes": (["71050", "85120A", "9", "-"], None),
    "hyphens": (["2026-001", "123-45-6789", "5"], None),
    "hexadecimal": (["12E3", "3f2a", "1e10", "1234"], None),
    "versions": (["1.2.3", "1.10.0"], None),
    "words": (["1", "2", "K", "PK"], None),
}


@pytest.mark.ci("prices", "dollars", "percentages", "codes")
@pytest.mark.parametrize("case", DECIDED)
def test_the_values_decide_the_type_and_the_name_never_does(put, case):
    name = "conversions"
    texts, values = DECIDED[case]
    rows = column_of(put, texts, name)
    assert repr(values or texts) == repr(rows.collect(**HERE)[name]).replace(
        "zoneinfo.ZoneInfo(key='UTC')", "datetime.timezone.utc"
    )
    largest = max(value for value in values or texts if value is not None)
    assert largest == first(rows.agg(top=f"max({name})"))


UNDECIDED = {
    "dash": (["9", "-", "3000"], [9, None, 3000]),
    "limit": (["9.5", "<5", "12.3 e", "7", "1"], [9.5, None, None, 7.0, 1.0]),
    "amounts": (["$9.50", "-", "$10"], [9.5, None, 10.0]),
    "percentages": (["9%", "?", "10%"], [0.09, None, 0.1]),
    "code among floats": (["1.5", "3a", "2.5"], [1.5, None, 2.5]),
    "day or month": (["01/02/2026"], [date(2026, 2, 1)]),
    "dates": (["01/02/2026", "soon", "03/02/2026"], [date(2026, 2, 1), None, date(2026, 2, 3)]),
    "short year": (["31/12/25", "30/12/99"], [date(2025, 12, 31), date(1999, 12, 30)]),
    "list": (["2,3", "4"], [2.3, 4.0]),
    "currencies": (["$9", "€10"], None),
    "bare percentage": (["9%", "10"], None),
    "durations": (["9:10", "59:12"], None),
    "named zone": (["2026-01-05 10:00:00 EST"], None),
    "two formats": (["2026-01-05", "31/01/2026"], None),
}


@pytest.mark.ci("dash", "dates")
@pytest.mark.parametrize("case", UNDECIDED)
def test_the_advice_for_an_undecided_column_can_be_pasted(put, case):
    texts, values = UNDECIDED[case]
    with pytest.raises(BadQuery, match="undecided:\n- 'x' ") as refusal:
        column_of(put, texts).collect(**HERE)
    options = pasted(refusal.value)
    assert (values or texts) == column_of(put, texts, **options).collect(**HERE)["x"]
    in_sql = ", ".join(f"{name}={value}" for name, value in options.items())
    assert (values or texts) == query(f"from read_csv('a.csv', {in_sql})").collect(**HERE)["x"]


@pytest.mark.parametrize("name", ["a.csv", "a.xlsx"])
def test_strings_that_write_has_stored_stay_text(put, name):
    pytest.importorskip("xlsxwriter")
    cases = (DECIDED | UNDECIDED).values()
    columns = {f"c{number}": [texts[0]] for number, (texts, _) in enumerate(cases)}
    from_items(columns).write(name, **HERE)
    assert columns == read(name).collect(**HERE).to_arrow().to_pydict()


def test_amounts_that_an_earlier_release_has_written_without_quotes_stay_text(put):
    put("a.csv", 'price,day,"n"\n$9.00,Jan 5 2026,1\n')
    assert [{"price": "$9.00", "day": "Jan 5 2026", "n": 1}] == read("a.csv").take(1, **HERE)


def test_one_error_names_all_undecided_columns_that_are_needed(put):
    put("a.csv", "a,b,c\n1,01/02/2026,1\n-,03/04/2026,2\n3,05/06/2026,?\n")
    with pytest.raises(BadQuery, match=r"- 'a' .*\n- 'b' .*\nIf") as refusal:
        read("a.csv").drop("c").collect(**HERE)
    as_text = read("a.csv", **pasted(refusal.value, "To keep the text, use "))
    assert ["1", "-", "3"] == as_text.drop("c").collect(**HERE)["a"]


USES = {
    "copy": lambda sales: sales,
    "sort": lambda sales: sales.sort("amount desc"),
    "match": lambda sales: sales.filter("amount = '-'").select("id"),
    "sum": lambda sales: sales.agg(n="sum(amount)"),
    "renamed": lambda sales: sales.rename(n="amount").limit(9).agg(top="max(substr(n, 1))"),
    "function": lambda sales: sales.filter(bool).select("id"),
    "call": lambda sales: sales.with_columns(n=call(len, "amount")).select("n"),
    "renamed after a call": lambda sales: sales.with_columns(n=call(str, "id")).rename(a="amount"),
    "window": lambda sales: sales.with_columns(n="rank() over (order by amount)").select("n"),
    "join": lambda sales: sales.join(sales, on="id", suffix="_r").sort("amount_r"),
    "distinct": lambda sales: sales.distinct().select("id"),
    "sql": lambda sales: query("select argmax(id, a) from (select id, amount a from s)", s=sales),
    "sql sum": lambda sales: query("select sum(amount) from s", s=sales),
    "union": lambda sales: from_items([{"amount": "a"}]).union(sales).sort("amount"),
}


@pytest.mark.ci("copy", "sort", "sql")
@pytest.mark.parametrize("name", USES)
def test_a_query_that_needs_an_undecided_column_is_refused(sales, name):
    actions = [
        lambda rows: rows.take(1, **HERE),
        lambda rows: rows.persist(**HERE),
        lambda rows: rows.write("copy.parquet", **HERE),
    ]
    if name not in ("copy", "renamed after a call"):
        actions += [lambda rows: rows.show(**HERE), lambda rows: rows.describe(**HERE)]
    for action in actions:
        with pytest.raises(BadQuery, match=r"(?s)'amount' has numbers.*null_values=\['-'\]"):
            action(USES[name](sales))


@pytest.mark.ci
def test_an_undecided_column_can_be_looked_at_or_left_out(sales, nodes, capsys):
    sales.rename(a="amount").sort("id desc").show(2, **HERE)
    assert ["id", "a", "4", "25", "3", "-"] == capsys.readouterr().out.split()[:6]
    assert ["100", "-"] == query("from s where id > 1 limit 2", s=sales).head(**HERE)["amount"]
    for summary in (sales.describe(**HERE), query("summarize 'sales.csv'").collect(**HERE)):
        assert [("1", "4"), (None, None)] == [(row["min"], row["max"]) for row in summary]
    with_call = read("sales.csv", peer=nodes[0].address).with_columns(n=call(str, "id"))
    assert ["id", "amount", "n"] == with_call.columns
    for rows in (
        sales.drop("amount"),
        sales.rename(a="amount").with_columns(b="upper(a)").select("id"),
        with_call.drop("amount"),
        sales.select("id", amount="id")
        .join(sales, on="id", suffix="_r")
        .drop("amount_r")
        .sort("id"),
        query("select id from (from s order by id limit 9)", s=sales),
    ):
        assert [1, 2, 3, 4] == rows.collect(**HERE)["id"]


@pytest.mark.parametrize("start", ["-", ""])
def test_a_column_is_undecided_even_if_its_numbers_follow_the_sample(put, monkeypatch, start):
    monkeypatch.setattr(csv_source, "SAMPLE_ROWS", 10)
    late = column_of(put, [start] * 20 + ["9", "10", "-", "11"])
    with pytest.raises(Exception, match=r"null_values=\['-'\]"):
        late.write("copy.parquet", **HERE)
    assert 24 == late.count(**HERE)


@pytest.mark.ci("dash")
@pytest.mark.parametrize("case", ["dash", "day or month", "dollars", "times"])
def test_a_column_that_is_appended_to_a_text_column_stays_text(put, tmp_path, case):
    texts = (DECIDED | UNDECIDED)[case][0]
    table = f"file://{tmp_path}/table"
    from_items([{"id": -1, "text": "a", "n": "b"}]).write(table, **HERE)
    names = from_items([{"id": number} for number in range(9)])
    rows = column_of(put, texts).join(names, on="id").rename(text="x")
    rows.with_columns(n=call(str, "id")).write(table, mode="append", **HERE)
    assert ["a", *texts] == read(table).sort("id").collect(**HERE)["text"]


@pytest.mark.ci
@pytest.mark.parametrize("missing", ["", "NA"])
def test_a_column_without_values_fits_any_type(put, tmp_path, missing):
    plan = read(put("a.csv", f"country,jan,feb\nNA,1,{missing}\nNA,2,{missing}\n"))
    long = plan.unpivot(keep="country").group_by("country").agg(n="sum(value)")
    assert [{"country": "NA", "n": 3}] == long.take(9, **HERE)
    summed = query("select country, sum(jan + coalesce(feb, 0)) n from 'a.csv' group by all")
    assert [{"country": "NA", "n": 3}] == summed.take(9, **HERE)
    assert 3 == first(query("select sum(value) from (unpivot 'a.csv' on jan, feb)"))
    assert 0 == plan.filter("year(feb) = 2026").count(**HERE)
    assert 5 == first(plan.union(from_items([{"feb": 5}])).agg(n="sum(feb)"))
    table = f"file://{tmp_path}/table"
    from_items([{"country": "SE", "jan": 1, "feb": 5}]).write(table, **HERE)
    plan.write(table, mode="append", **HERE)
    totals = read(table).agg(n="sum(feb)", countries="count(country)")
    assert [{"n": 5, "countries": 3}] == totals.take(1, **HERE)


def test_an_error_about_types_names_the_column_and_no_signatures(put):
    shops = read(put("a.csv", SHOPS))
    for compute in (
        lambda: shops.agg(n="sum(shop)"),
        lambda: query("select sum(shop) from 'a.csv'"),
    ):
        with pytest.raises(BadQuery, match="The column 'shop' is string") as refusal:
            compute()
        assert "HUGEINT" not in str(refusal.value)


@pytest.mark.ci("csv")
@pytest.mark.parametrize("form", ["csv", "parquet"])
def test_a_renamed_column_is_not_used_without_its_other_name(put, form):
    for month, row in enumerate([{"amount": 10}, {"euros": 20}]):
        from_items([{"id": month, **row}]).write(f"{month}.{form}", **HERE)
    months = read(f"*.{form}")
    both = "sum(coalesce(amount, euros))"
    for result in (
        months.agg(n="sum(amount)"),
        months.select("euros"),
        months.filter("amount > 1").agg(n=both),
        months.map(dict),
        months.select(n="amount + euros"),
        months.with_columns(amount="coalesce(amount, euros)")
        .select("amount")
        .union(months.select(amount="euros")),
    ):
        with pytest.raises(BadQuery, match=r"is missing from.*schema="):
            result.collect(**HERE)
    if form == "csv":
        with pytest.raises(BadQuery, match="is missing from") as refusal:
            months.collect(**HERE)
        assert 2 == len(read("*.csv", **pasted(refusal.value)).collect(**HERE))
    else:
        with pytest.raises(BadQuery, match="is missing from"):
            first(months.persist(**HERE).agg(n="sum(amount)"))
    assert 2 == months.count(**HERE) == len(months.head(**HERE))
    assert 30 == first(months.agg(n=both)) == first(query(f"select {both} from t", t=months))
    assert 10 == first(read(f"*.{form}", schema={"amount": int}).agg(n="sum(amount)"))
    from_items([{"id": 1, "amount": 20, "note": "new"}]).write(f"1.{form}", **HERE)
    assert 1 == first(read(f"*.{form}").filter("amount > 1").agg(n="count(note)"))


def test_a_column_of_another_kind_does_not_take_the_place_of_a_missing_one(put):
    put("a.csv", "id,odds\n1,2.5\n")
    put("b.csv", "id,referee,day\n2,first,2026-01-01\n")
    assert [2.5, None] == read("*.csv").collect(**HERE)["odds"]


@pytest.mark.ci
def test_short_rows_are_kept_with_an_option(put):
    put("a.csv", "team,goals,odds\nnorth,1,2.5\nsouth,2\nwest,4,1.5\n")
    with pytest.raises(Exception, match="pass null_padding=True"):
        read("a.csv").count(**HERE)
    for games in (
        read("a.csv", null_padding=True),
        query("from read_csv('a.csv', null_padding=1)"),
    ):
        assert [2.5, None, 1.5] == games.collect(**HERE)["odds"]


@pytest.mark.ci
@pytest.mark.parametrize("header", ["shop,amount", '\N{BOM}"shop","amount"', "shop, amount"])
def test_a_repeated_header_is_skipped(put, header):
    shops = read(put("a.csv", f"{header}\namount,1\n{header}\nshop,2\n"))
    assert [1, 2] == shops.collect(**HERE)["amount"]
    assert 2 == shops.count(**HERE)
    assert 2 == read(put("b.csv", "word\nan\nword\n")).count(**HERE)
    from_items([{"a": "a", "b": "b"}]).write("c.csv", **HERE)
    assert 1 == read("c.csv").count(**HERE)


def test_years_are_a_header_unless_most_values_are_years(put):
    assert ["land", "2023"] == read(put("a.csv", "land,2023\nBE,510\nDE,1990\nFR,900\n")).columns


TOKYO = datetime(2026, 4, 1, 5, tzinfo=timezone(timedelta(hours=9)))


@pytest.mark.ci("items")
@pytest.mark.parametrize("source", ["items", "table", "a.csv", "a.jsonl"])
def test_a_time_does_not_lose_its_zone(put, source):
    def build(last, kind):
        times = [TOKYO.astimezone(UTC), last]
        if source == "items":
            return from_items([{"at": value} for value in times], schema={"at": kind})
        if source == "table":
            return from_items(pa.table({"at": times[::-1]}), schema={"at": kind})
        line = "{}\n" if source == "a.csv" else '{{"at": "{}"}}\n'
        text = "at\n" * (source == "a.csv") + "".join(line.format(t.isoformat()) for t in times)
        return read(put(source, text), schema={"at": kind})

    with pytest.raises(Exception, match=r"'at'.*zone"):
        build(TOKYO, datetime).collect(**HERE)
    assert [TOKYO] * 2 == build(TOKYO, "timestamptz").collect(**HERE)["at"]
    in_utc = build(TOKYO.astimezone(UTC), datetime).collect(**HERE)["at"]
    assert ["2026-03-31 20:00:00"] * 2 == list(map(str, in_utc))


def test_an_appended_time_does_not_lose_its_zone(put, tmp_path):
    table = f"file://{tmp_path}/table"
    from_items([{"at": TOKYO.replace(tzinfo=None)}]).write(table, **HERE)
    with pytest.raises(Exception, match=r"'at'.*zone"):
        read(put("a.csv", f"at\n{TOKYO}\n")).write(table, mode="append", **HERE)
    read(put("a.csv", "at\n2026-04-02T05:00:00Z\n")).write(table, mode="append", **HERE)
    assert [5, 5] == read(table).select(hour='hour("at")').collect(**HERE)["hour"]


@pytest.mark.ci
def test_the_missing_values_of_pandas_are_null():
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"at": pd.to_datetime([None, "2026-03-05"]), "name": [None, "a"]})
    rows = frame.assign(n=pd.array([None, 1], "Int64")).to_dict("records")
    rows[0] |= {"n": pd.NA}
    nulls = dict.fromkeys(rows[0])
    types = {"at": datetime, "name": str, "n": int}
    for result in (from_items(rows), from_items(rows, schema=types)):
        assert [nulls] == result.take(1, **HERE)
    assert [nulls] == from_items([0, 1]).map(rows.__getitem__, schema=types).take(1, **HERE)
    for kind in (None, datetime):
        days = from_items([{"day": None}, {"day": "5 March 2026"}])
        parsed = days.with_columns(day=call(pd.Timestamp, "day", type=kind))
        assert ["None", "2026-03-05 00:00:00"] == list(map(str, parsed.collect(**HERE)["day"]))


SHOPS = "shop,amount\nnorth,10\nsouth,20\nwest,40\n"
MONTHS = "month,amount\n" + "".join(f"{number},{number + 3}\n" for number in range(1, 8))
TOTALS = {
    "last": SHOPS + "Total,70",
    "first": "shop,amount\nGrand total:,70.3\nnorth,30\n,40\n",
    "subtotals": "shop,amount\nAll Saints,30\nSubtotal,30\nb,40\nSubtotal,40\nTotal,70\n",
    "groups": "shop,amount\na,30\nNorth total,30\nb,40\nSouth total,40\nAll shops,70\n",
    "statistics": SHOPS + "总计,70\nAverage,\nRows,\n",
    "amounts": "shop;amount\na;1.030 €\nb;-960 €\nSumme;70 €\n",
    "names": "shop,amount\nAldi,30\nTotal Wine,15\nRewe,25\nTotal,70\n",
    "two columns": "r,shop,amount\nN,a,30\nN,Subtotal,30\nS,b,40\nS,Subtotal,40\nTotal,,70\n",
    "German": "shop;amount\na;30\nZwischensumme;30\nb;40\nSumme;70\n",
    "numeric labels": "year,amount\n2024,30\n2025,40\nTotal,70\n",
    "other label": MONTHS + "8,21\nFull year,70\n",
    "no label": MONTHS + ",70\n8,21\n",
}


@pytest.mark.ci("first", "subtotals", "other label")
@pytest.mark.parametrize("case", TOTALS)
def test_a_total_is_refused_wherever_it_stands_and_the_advice_drops_it(put, case):
    with pytest.raises(BadInput, match=r"is a total.*To keep it, pass footer=0") as refusal:
        read(put("a.csv", TOTALS[case]))
    options, step = re.search(r"subtotals, pass (.*) and add (.*\))", str(refusal.value)).groups()
    options += ", thousands='.'" * (case == "amounts")
    assert 70 == first(eval(f"read('a.csv', {options}){step}").agg(n="sum(amount)"))
    assert len(TOTALS[case].splitlines()) - 1 == read("a.csv", footer=0).count(**HERE)
    assert ("footer=1" in str(refusal.value)) == (
        case in ("last", "amounts", "names", "numeric labels", "other label")
    )


@pytest.mark.parametrize(
    "text",
    [
        SHOPS + "Total,25",
        SHOPS + "Total,71",
        SHOPS + "Totally,70",
        SHOPS + ",70",
        "id,title\n1,Alien\n2,Brazil\n3,All About Eve\n",
        "title,year\nAlien,1990\nTotal Recall,1992\n",
        MONTHS + "Full year,49\n",
        "year,sex,n\n2024,F,6\n2024,M,5\n2024,Total,11\n2025,F,7\n2025,M,6\n2025,Total,13\n",
        "day,change\n" + "".join(f"d{n},{x}\n" for n, x in enumerate([2, -2, 1, -1] * 3 + [1, 1])),
    ],
)
def test_a_row_that_only_resembles_a_total_is_data(put, text):
    assert len(text.splitlines()) - 1 == read(put("a.csv", text)).count(**HERE)


@pytest.mark.ci
@pytest.mark.parametrize(
    "text", ["s;n\na;1,200\nb;950\nTotal;2,150", "s\tn\na\t1.200\nb\t950\nSumme\t2.150"]
)
def test_a_total_is_found_in_either_number_format(put, text):
    with pytest.raises(BadInput, match="is a total"):
        read(put("a.csv", text))


def test_the_margin_of_a_large_pivot_table_is_a_total(put):
    rows = "".join(f"shop {n},2\n" for n in range(30_000))
    with pytest.raises(BadInput, match="Pass footer=1"):
        read(put("a.csv", f"shop,amount\n{rows}All,60000\n"))


def test_a_footer_does_not_skip_the_data_of_a_file_without_a_total(put):
    put("a.csv", SHOPS + "Total,70\n")
    assert 70 == first(read("*.csv", footer=1).agg(n="sum(amount)"))
    put("b.csv", SHOPS)
    for footer in (None, 1):
        with pytest.raises(BadInput, match=r"b\.csv has no such row"):
            read("*.csv", footer=footer)


def test_a_total_in_a_file_that_appears_after_read_is_refused(put):
    put("a.csv", SHOPS)
    shops = read("*.csv")
    put("b.csv", SHOPS + "Total,70\n")
    with pytest.raises(BadInput, match="is a total"):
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
    put("a.csv", "day,n\n31/12/25,1\n1/1/26,2\n")
    days = read("a.csv", schema={"day": str}, peer=nodes[0].address)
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
    with pytest.raises(BadQuery, match=r"'amount' is missing from .*, which has 'euros'"):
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
