"""`peerdisco sql`."""

import json
import re
from pathlib import Path

import pytest
from rich.cells import cell_len

from peerdisco.cli import sql
from peerdisco.cli.output import Printer, draw_fitted
from tests.peerdisco.cli.conftest import command

pytest.importorskip("duckdb")
pytest.importorskip("pyarrow")

from peerdisco import query


@pytest.fixture(autouse=True)
def orders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("orders.csv").write_text('code,amount\n007,3\n"a,\tb",\n')


@pytest.fixture
def printed(run):
    def run_sql(*arguments, **settings):
        result = run("sql", *arguments, **settings)
        assert 0 == result.exit_code, (result.output, result.exception)
        return result.stdout

    return run_sql


def test_rows_are_printed_in_each_format(printed):
    text = "from 'orders.csv'"
    assert "007\t3\na,\\tb\tNULL\n" == printed(text)
    assert Path("orders.csv").read_text() == printed(text, "--format", "csv")
    rows = [{"code": "007", "amount": 3}, {"code": "a,\tb", "amount": None}]
    assert rows == list(map(json.loads, printed(text, "--json").splitlines()))


@pytest.mark.parametrize("options", [(), ("--json",), ("--output", "prices.csv")])
def test_an_infinite_date_is_reported_with_its_column(run, options):
    result = run("sql", "select date 'infinity' as valid_to", *options)
    assert 0 != result.exit_code
    assert "the column 'valid_to' has a" in result.stderr


def test_csv_without_rows_has_a_header(printed):
    assert "amount\n" == printed("select amount from 'orders.csv' where false", "--format", "csv")


@pytest.mark.quick
def test_a_query_from_a_file_takes_tables_and_parameters(printed):
    text = "\ufeff-- A report\nselect $code from peer where code = $code and amount > $low;\n"
    arguments = ["-t", "peer=orders.csv", "-p", "code=007", "-p", "low=2"]
    assert "007\n" == printed("-f", "-", *arguments, input=text.encode())


def test_a_query_may_come_from_a_pipe_and_start_with_a_comment(printed):
    text = "-- Codes; by name\nselect code from shop.orders where amount = $n; -- done"
    options = ["--table", "shop.orders=orders.csv", "--param=n=3\n"]
    assert "007\n" == printed(*options, input=text) == printed(text, *options)


@pytest.mark.ci
def test_tables_are_listed_and_described(printed):
    for tag in ("shop:orders", "plain"):
        printed("from 'orders.csv'", "-o", f"tag://{tag}")
    assert "'tag://plain'\nshop.orders\nt\n" == printed("show tables", "-t", "t=orders.csv")
    assert "shop.orders\n" == printed("SHOW TABLES FROM Shop;")
    assert "code\tVARCHAR\namount\tBIGINT\n" == printed("describe shop.orders")


@pytest.mark.quick
def test_a_warning_advises_options_of_sql(run):
    Path("titled.csv").write_text("A report\n\ncode,amount\na,1\nb,2\n")
    result = run("sql", "from 'titled.csv'", "--explain")
    assert re.search(r"skip=1 .* read_csv\(", result.stderr)


@pytest.mark.parametrize(
    "text",
    [
        "select $day",
        "from orders",
        "copy (select 1) to 'a.csv'",
        "create table t as select 1",
        "from (summarize select 1)",
        "select 2026-01-05",
        "from range(3) using sample 1 (reservoir, 1)",
        "pivot range(3) on range",
        "with recursive r as (select 1 n union select n from r) from r",
        "select unnest({x: 1, y: 2})",
        "from read_csv('orders.csv', ignore_errors=true)",
        "from 'days.csv' order by day",
    ],
)
def test_advice_does_not_mention_python_arguments(text):
    Path("days.csv").write_text("day\n01/02/2026\n")
    result = command("sql", text)
    assert 2 == result.exit_code
    assert not re.search(
        r"[dD]ataset|Python|persist|schema=|datetime|max_bad|=\.\.\.", result.stderr
    )


def test_the_explained_plan_depends_on_the_job_options(printed):
    arguments = ["select code, count(*) from 'orders.csv' group by code", "--explain"]
    assert printed(*arguments) != printed(*arguments, "--partitions", "3")


def test_rows_are_written_to_a_tag_unless_the_query_is_explained(printed):
    arguments = ["from 'orders.csv' where amount > 1", "-o", "tag://sql:orders", "--mode", "append"]
    assert "" == printed(*arguments)
    assert json.loads(printed(*arguments, "--json", "-n", "daily"))["job"].startswith("daily@")
    assert "filter (amount > 1)" in printed(*arguments, "--explain")
    assert "2\n" == printed("select count(*) from 'tag://sql:orders'")


@pytest.mark.ci
def test_a_terminal_shows_the_first_rows_and_names_as_text(monkeypatch, capsys):
    monkeypatch.setattr(sql, "DRAWN_ROWS_MAX", 2)
    output = Printer(json=False)
    output.fancy = True
    rows = query("""select range as "a[b]", '' as " " from range(3)""").collect(runner="inline")
    sql._print_table(rows, output)
    captured = capsys.readouterr()
    header, _, *cells = captured.out.split()
    assert ("a[b]", ["0", "1"]) == (header, cells)
    assert "only the first 2 rows" in captured.err


@pytest.mark.parametrize(
    ("row", "notes"),
    [
        (["a\tb\\c", "200"], []),
        (["/tea" * 50, "200", "a long name " * 9], ["long values are cut"]),
        (["茶" * 50, "200"], ["long values are cut"]),
        ([str(2**62)] * 5, ["only 3 of 5 columns are shown"]),
    ],
)
def test_a_table_fits_the_terminal(monkeypatch, capsys, row, notes):
    monkeypatch.setenv("COLUMNS", "80")
    assert notes == draw_fitted([f"c{number}" for number in range(len(row))], [row])
    _, _, line = lines = capsys.readouterr().out.splitlines()
    assert max(map(cell_len, lines)) <= 80
    assert row[1] in line.split()
    assert ("…" in line) == ("long values are cut" in notes)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "either a QUERY or --file"),
        (["select 1", "-f", "orders.csv"], "either a QUERY or --file"),
        (["report.sql"], "write --file report.sql"),
        (["select $day"], "add --param day=VALUE"),
        (["from orders"], "Add --table NAME=SOURCE"),
        (["select 1", "-p", "day"], "NAME=VALUE"),
        (["select 1", "-p", "a=1", "-p", "a=2"], "a is given twice"),
        (["select 1", "--partition-by", "a"], "--partition-by needs a target"),
        (["select 1", "--format", "parquet"], "--format parquet needs a target"),
        (["select 1", "--format", "csv", "--json"], "not both"),
        (["select 1", "--format", "table", "-o", "a"], "a target needs the format"),
        (["select cost from 'orders.csv'"], '"cost" not found'),
    ],
)
def test_a_mistake_is_explained(arguments, message):
    result = command("sql", *arguments)
    assert result.exit_code
    assert message in result.stderr
