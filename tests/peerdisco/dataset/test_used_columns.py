"""A query infers only the JSON columns that it uses, and returns what it would with all of them."""

import json
from unittest.mock import patch

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadQuery, query, read
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.query import used_columns

ROWS = [
    {"aside": 9, "shop": "north", "n": 1, "2020": 5, "n-k": 7, "k": 1},
    {"aside": 1, "shop": "south", "n": 2.5, "k": 1, "address": {"city": "Oslo"}},
    {"aside": 5, "shop": "north", "n": 3, "k": 1, "late": True},
]


@pytest.fixture
def inferred(monkeypatch):
    """The columns of each job's result. All jobs run inline."""
    names, begin, finish = [], Run.__init__, Run.result

    def record(*arguments, **keywords):
        result = finish(*arguments, **keywords)
        names.append({name.lower() for name in result.rows().schema.names})
        return result

    def begin_inline(run, peer, options, **keywords):
        begin(run, peer, {**options, "runner": "inline"}, **keywords)

    monkeypatch.setattr(Run, "__init__", begin_inline)
    monkeypatch.setattr(Run, "result", record)
    return names


def run(text, path):
    try:
        return list(query(text, t=read(path), u=[{"k": 1, "aside": 5}]).collect())
    except BadQuery as error:
        return str(error)


@pytest.mark.parametrize(
    ("text", "is_narrow"),
    [
        ("select shop, sum(n) from t group by all order by 1", True),
        ("select count(*) from t", True),
        ("select shop from t", True),
        ("select shop, n from t where n > 1 order by n limit 1", True),
        ("select distinct shop from t order by 1", True),
        ("select count(*) from (select distinct k from t)", True),
        ("select k, k + 1 as late from t", True),
        ("select 'a' as letter from t", True),
        ("select k from t union all select k from t", True),
        ("select k from t except all select k from u", True),
        ("select t.address.city, late from t", True),
        ("select n as aside2 from t where aside2 > 2", True),
        ("select count(*) from u where exists (select k from t where aside = 9)", True),
        ("select * from t", False),
        ("select max(columns('^a.*e$')) from t", False),
        ("select t from t", False),
        ("select to_json(x) from t x", False),
        ("select n from t natural join u", False),
        ("select a from t x(a)", False),
        ("select north from t pivot (sum(n) for shop in ('north')) order by 1", False),
        ("select sum(2020) from t", False),
        ("select n-k from t", False),
        ("select shopp from t", False),
        ("select n, row_number() over (order by k) from t join u using (k) order by 1", None),
        ("select n from t join u using (k) limit 1", None),
        ("select n from t using sample 2 rows (reservoir, 1)", None),
    ],
)
def test_the_result_does_not_depend_on_the_inferred_columns(tmp_path, inferred, text, is_narrow):
    path = tmp_path / "rows.jsonl"
    path.write_text("".join(f"{json.dumps(row)}\n" for row in ROWS))
    outcome = run(text, path)
    assert is_narrow in (None, not any("2020" in names for names in inferred))
    assert isinstance(outcome, list) or not is_narrow
    with patch.object(used_columns, "_finds_columns", return_value=True):
        assert outcome == run(text, path)


@pytest.mark.parametrize("content", ["", "1\n2\n", "{}\n"])
@pytest.mark.parametrize("text", ["select count(*) from t", "select sum(value) from t"])
def test_a_file_without_keys_is_treated_alike(tmp_path, inferred, content, text):
    path = tmp_path / "rows.jsonl"
    path.write_text(content)
    outcome = run(text, path)
    with patch.object(used_columns, "_finds_columns", return_value=True):
        assert outcome == run(text, path)
