"""Table names, views and file functions in `query`, compared with DuckDB."""

import re

import pytest

duckdb = pytest.importorskip("duckdb")
pa = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

from peerdisco import BadQuery, from_items, query, sql  # noqa: E402 - after the skips
from peerdisco.dataset.plan.query_root import list_query_texts  # noqa: E402
from tests.differential.sql_judge import assert_same_table  # noqa: E402

TABLES = {
    "t": pa.table({"id": [1, 2, 3], "x": [10, 20, 30]}),
    "shop.t": pa.table({"id": [2, 3, 4], "x": [5, 6, 7]}),
    "shop.orders": pa.table({"id": [1, 2], "Item": ["a", "b"]}),
    "old.t": pa.table({"id": [3, 4], "x": [8, 9]}),
    "db.sales.t": pa.table({"id": [3], "x": [0]}),
}
ARGUMENTS = {
    "t": TABLES["t"],
    "shop": {"t": TABLES["shop.t"], "Orders": from_items(TABLES["shop.orders"])},
    "old": {"t": TABLES["old.t"]},
    "db": {"sales": {"t": TABLES["db.sales.t"]}},
}
FILES = {
    "a.csv": "id,name\n1,ada\n2,ben\n",
    "B.csv": "id,name\n3,cleo\n",
    "bare.txt": "1\tada\n2\tben\n",
    "titled.csv": "A title\nid;name\n1;ada\n",
    "days.csv": "day,n\n01/02/2026,007\n",
    "spans.csv": "day,until\n01/02/2026,2026-03-04\n",
    "quotes.csv": 'id,name\n1,"ada\n2,ben"\n',
    "figures.csv": 'id,n\n1,"6,718"\n2,-\n',
    "a.json": '[{"id": 1, "name": "ada"}, {"id": 2, "name": "ben"}]',
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("scripts")
    for name, text in FILES.items():
        (folder / name).write_text(text)
    for year in (2025, 2026):
        part = folder / f"sales/city=Oslo/year={year}/part.parquet"
        part.parent.mkdir(parents=True)
        parquet.write_table(pa.table({"id": [1, 2], "n": [year - 2020, 1]}), part)
    return folder


@pytest.fixture(autouse=True)
def _in_folder(folder, monkeypatch):
    monkeypatch.chdir(folder)


def result_of(text, **arguments):
    return query(text, **arguments).collect(runner="inline").to_arrow()


def check(text, judged=None):
    with duckdb.connect(config={"threads": 1}) as database:
        database.execute("create schema shop; create schema old")
        database.execute("attach ':memory:' as db; create schema db.sales")
        for name, rows in TABLES.items():
            database.from_arrow(rows).create(name)
        expected = database.sql(judged or text).to_arrow_table()
    assert len(expected)
    assert_same_table(result_of(text, **ARGUMENTS), expected)


@pytest.mark.ci
@pytest.mark.parametrize(
    "text",
    [
        'select ORDERS.item, max(Shop.Orders.id) from "SHOP".orders group by all',
        "select shop.t.x, old.t.x as y from shop.t join old.t on shop.t.id = old.t.id",
        "select * exclude (old.t.x, old.t.id) from shop.t, old.t",
        "select (select max(shop.t.x + t.x) from old.t) as m from shop.t",
        "select db.sales.t.x, main.t.x as y from db.sales.t join main.t using (id)",
        "select shop.t.x from (select {x: -1} as t) shop, shop.t",
        "with t as (select -1 as x) select x from t union all select x from shop.t",
        "with t as (select x + 1 as x from main.t) from t",
        "use shop; select item from orders",
        "set search_path = shop; create view v as from orders; from shop.v",
        "create view v (a) as select id, x from t; select a, v.x from v;; -- the end",
        '/* a /* b; */ c */ create view "a;""" -- as\n as select \'é;\' s; from "a;"""',
        "create view v as from t; with t as (select 0 id, 0 x) from v union all from t",
        "create view v as from t; with v as (select 0) from v",
        (
            "create view v as select 1 n; create view w as from v;"
            "create or replace view v as select 2 n; from w"
        ),
        "create view v as select 1 n; create view if not exists v as select 2 n; from v",
        (
            "drop view if exists v; create temp view v as from t; drop view v;"
            "create view v as from old.t; select a.x, b.x y from v a join main.v b using (id)"
        ),
        "create view shop.v as from orders; select shop.v.item from shop.v",
        (
            "drop table if exists r; create temp table r as select id, random() x from t;"
            "select count(*) from r a join r b using (x)"
        ),
        "select read_csv.name from read_csv('a.csv', header=1, sample_size=-1)",
        "select (select max(id) from read_csv_auto(['a.csv', 'B.csv'])) from t",
        "select n, y.name from read_csv('a.csv') x(n) join read_csv(\"B.csv\") y on n < y.id",
        "from read_csv('a.csv', columns={'name': 'DOUBLE', 'id': 'VARCHAR'}, header=true)",
        "from read_csv('a.csv', columns={'ID': 'INTEGER', 'name': 'VARCHAR'})",
        "from read_csv('a.csv', types=['SMALLINT'], filename=true)",
        "from read_csv('a.csv', header=false, skip=1, names=['a', 'b'])",
        "from read_csv('bare.txt', auto_detect=false, delim='\t', columns={a: INTEGER, b: TEXT})",
        "from read_csv('titled.csv', skip=1)",
        "from read_csv('days.csv', all_varchar=true)",
        "select day from read_csv('days.csv', dateformat='%m/%d/%Y', types={day: 'date'})",
        "from read_csv('quotes.csv', quote='')",
        "from read_json('a.json', columns={id: 'INTEGER'}, format='array')",
        "from read_parquet('sales/**/*.parquet')",
        "select * from parquet_scan('sales/*/*/*', hive_partitioning=false) where id = 1",
        "select year, sum(n)::int from 'sales/**/*.parquet' where city = 'Oslo' group by year",
        "create view v as from 'sales/**/*.parquet'; select n from v where year = 2026",
        "from range(2028) r(year) where exists (from 'sales/**/*.parquet' s where s.year = r.year)",
    ],
    ids=lambda text: text[:50],
)
@pytest.mark.filterwarnings("ignore:.*leaves out the columns of folders")
def test_a_script_has_the_result_of_duckdb(text):
    check(text)


@pytest.mark.quick
@pytest.mark.parametrize(
    "text",
    [
        "from read_csv('bare.txt', header=false)",
        r"from read_csv('bare.txt', sep := '\t', header => 0, all_varchar=1)",
        "from read_csv('figures.csv', thousands=',', nullstr='-', types={n: 'DOUBLE'})",
        "from read_csv('a.csv', nullstr=['ada', 'x'])",
    ],
)
def test_options_for_headers_thousands_and_nulls_reach_read(text):
    check(text)


@pytest.mark.quick
def test_a_sheet_of_a_workbook_is_chosen_by_name():
    workbook = pytest.importorskip("openpyxl").Workbook()
    for sheet, number in ((workbook.active, 1), (workbook.create_sheet("Second"), 2)):
        sheet.append(["n"])
        sheet.append([number])
    workbook.save("a.xlsx")
    assert [{"n": 2}] == result_of("from read_xlsx('a.xlsx', sheet='Second')").to_pylist()


@pytest.mark.parametrize(
    "text",
    [
        "select {} from 'sales/**/*.parquet' where year = 2026",
        "select distinct {} from 'sales/**/*.parquet' s where s.year > 0",
        "select {}, year from 'sales/**/*.parquet', range(1) where range = 0",
        "with s as (select {} from 'sales/**/*.parquet' where year = 2026) from s",
    ],
)
def test_a_star_leaves_out_the_partition_columns_of_a_pattern(text):
    check(text.format("*"), text.format("id, n, range" if "range" in text else "id, n"))


@pytest.mark.ci
@pytest.mark.parametrize(
    "text",
    [
        "select n as year from 'sales/**/*.parquet' where year = 2026 order by year",
        "select n % 1 as year, count(*) as c from 'sales/**/*.parquet' group by year, n % 1",
        "select distinct r.year from 'sales/**/*.parquet', range(6, 7) r(year)",
        "select n from 'sales/**/*.parquet' natural join (select 2026 as year) o where o.year > 0",
    ],
)
def test_the_name_of_a_partition_column_resolves_as_in_duckdb(text):
    check(text)


def test_a_partition_column_can_make_a_name_ambiguous():
    with pytest.raises(BadQuery, match="Ambiguous"):
        result_of("select year from 'sales/**/*.parquet', range(6, 7) r(year)")


@pytest.mark.quick
def test_names_by_position_need_equal_headers(tmp_path):
    (tmp_path / "1.csv").write_text("a,b\n1,2\n")
    (tmp_path / "2.csv").write_text("b,a\n3,4\n")
    with pytest.raises(BadQuery, match=r"2\.csv has different columns or a different"):
        query(f"from read_csv('{tmp_path}/*.csv', header=true, names=['x', 'y'])")


@pytest.mark.ci
def test_keyword_arguments_become_tables_or_parameters_by_their_use_in_the_query():
    pandas = pytest.importorskip("pandas")
    text = """
        create view v as from frame where id in $ids;
        select v.id + $point.x as n from v join read_csv($path) using (id);
        drop view v
    """
    frame = pandas.DataFrame({"id": [1, 2]})
    rows = result_of(text, frame=frame, ids=[2], point={"x": 5}, path="a.csv", unused=frame)
    assert [{"n": 7}] == rows.to_pylist()


def test_a_schema_without_a_mapping_is_a_prefix_of_tags(nodes):
    peer = nodes[0].address
    from_items(TABLES["shop.t"], peer=peer).write("tag://shop:t")
    assert [5] == query("select min(x) as value from Shop.T", peer=peer).take(1)
    assert [8] == query("select min(x) as value from shop.t", shop=ARGUMENTS["old"]).take(
        1, runner="inline"
    )
    with pytest.raises(BadQuery, match=r"ambiguous: write main\.t or shop\.t"):
        query("use shop; from t", t=TABLES["t"], peer=peer)
    with pytest.raises(BadQuery, match=r"no tag 'a:csv'.* FROM 'a\.csv'"):
        query("from a.csv", peer=peer)


ERRORS = {
    "from shop": "shop is a schema",
    "from read_json('a.json', types={id: 'DOUBLE'})": "the option types",
    "use shop; from t": "'t' is ambiguous",
    "create view shop.v as from t; from shop.v": "'t' is ambiguous",
    "create view t as select 1; from t": "cannot create or drop 't'",
    "create view v as from t": "but the text has 0",
    "select 1; create view v as from t": "CREATE must come before",
    "create view v as from t; create view v as from t; from v": "already exists",
    "create view v as from w; create view w as from v; from v": "'v' reads itself",
    "create view v as select x; select (from v) from t": '"x"',
    "create view v as from t; drop view v; from v": "no table 'v'",
    "create temp view v as from t; create or replace view v as select 1; from v": "a temporary and",
    "create view v as from t; create temp table r as from v; drop view v; from r": "after a temp",
    "drop view v; select 1": "has not created it",
    "drop table if exists prod.orders; select 1": "has not created it",
    "create table r as from t; from r": "CREATE TABLE",
    "set timezone = 'Asia/Tokyo'; select now()": "always UTC",
    "from read_csv('a.csv', ignore_errors=true)": "the option ignore_errors=",
    "from read_csv('days.csv', dateformat='%d/%m/%Y')": "the option dateformat=",
    "from read_csv('spans.csv', dateformat='%d/%m/%Y', types={day: 'date'})": "list all such",
    "from read_csv('a.csv', hive_partitioning=true)": "the option hive_partitioning=",
    "from read_csv('a.csv', quote='''')": "the option quote=",
    "from read_csv('a.csv', skip=1)": "add header=true or header=false",
    "from read_csv('a.csv', names=['a', 'b'])": "add header=true or header=false",
    "from read_csv('a.csv', names=['a'], header=true)": "has 1 names or columns",
    "from read_csv(today() || '.csv')": "the current time in read_csv",
}


@pytest.mark.quick
@pytest.mark.parametrize("text", ERRORS, ids=lambda text: text[:50])
def test_an_error_names_its_cause(text):
    with pytest.raises(BadQuery, match=re.escape(ERRORS[text])):
        query(text, **ARGUMENTS)


@pytest.mark.quick
def test_an_error_in_a_view_shows_no_parameter():
    with pytest.raises(BadQuery, match="missing") as failure:
        query("create view v as select $key, missing; from v", key="secret")
    assert "secret" not in str(failure.value)


def test_a_plan_remembers_the_text_of_its_queries():
    texts = ["create view v as from 'a.csv'; from v", "from t where id > $low"]
    dataset = query(texts[1], t=query(texts[0]), low=1).filter("id < 9")
    assert texts == list_query_texts(dataset._table)


@pytest.mark.ci
def test_sql_points_to_query_for_a_statement():
    with pytest.raises(BadQuery, match=r"peerdisco\.query"):
        sql("-- All rows\n SELECT 1")
    assert "from_day > 1" == sql("from_day > 1").text
