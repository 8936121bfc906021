"""The pages show all that a token may see of runs, queries and errors, in a real browser."""

import io
import json
import tarfile
from dataclasses import replace
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest

import peerdisco
from peerdisco import Job, JobError, connect, from_items
from peerdisco_webui import Access
from peerdisco_webui.http.security import by_token

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]

PROGRAM = """\
import pathlib, sys, peerdisco
print(*(f"line {number}" for number in range(int(sys.argv[1]))), sep="\\n")
pathlib.Path("report é.csv").write_text("a,b\\n" * 300)
pathlib.Path("empty").touch()
if sys.argv[2:]:
    peerdisco.Job("child").run(input=["raw://a"], map=lambda *_: []).wait(show=False)
"""


@pytest.fixture
def site(whole_node, monkeypatch):
    monkeypatch.setenv("PEERDISCO", whole_node.address)
    return f"http://{whole_node.address}"


@pytest.fixture
def read_only(whole_node, browser):
    """The address of a listener at which the browser has a read-only session."""
    with whole_node.serving(whole_node.app(authorize=by_token(lambda _: Access.READ))) as address:
        name = f"peerdisco-{address.rpartition(':')[2]}"
        browser.call("Network.setCookie", name=name, value="reader", url=f"http://{address}")
        yield f"http://{address}"


def follow(browser, label):
    """Return the bytes behind a link."""
    link = f"[...document.links].find(one => one.textContent == {json.dumps(label)})"
    browser.until(link)
    with urlopen(browser.script(f"{link}.href"), timeout=60) as response:
        return response.read()


def start(folder, *arguments):
    (folder / "report.py").write_text(PROGRAM)
    run = peerdisco.run_program(folder / "report.py", arguments, owner="ann@laptop")
    list(run.printed())
    return run


@pytest.mark.ci
def test_a_full_token_downloads_the_output_and_the_files(site, read_only, browser, tmp_path):
    run = start(tmp_path, "9000")
    browser.visit(f"{site}/jobs/{run.name}")
    assert "These are the last lines" in browser.text
    assert follow(browser, "Download the whole output").decode().splitlines() == [
        f"line {number}" for number in range(9000)
    ]
    assert follow(browser, "report é.csv") == b"a,b\n" * 300
    assert follow(browser, "empty") == b""
    archive = io.BytesIO(follow(browser, "Download all files as a tar archive"))
    with tarfile.open(fileobj=archive) as tar:
        assert tar.getnames() == ["empty", "report é.csv"]
    assert browser.violations() == []
    browser.click("Purge")
    browser.wait_for("the 2 files that the program has left: empty, report é.csv")
    assert "the output that the program has printed" in browser.text
    assert browser.violations() == []

    for tab in ("", "/purge"):
        browser.visit(f"{read_only}/jobs/{run.name}{tab}")
        assert "2 files" in browser.text
        assert not any(word in browser.text for word in ("report é", "line 8999", "Download"))
    for path in ("output/download", "files/download", "files/download?file=empty"):
        assert browser.script(f"fetch('/api/v1/jobs/{run.name}/{path}').then(r => r.status)") == 403


def test_a_short_output_is_whole_and_a_rerun_keeps_its_owner(site, browser, tmp_path):
    run = start(tmp_path, "65", "with a job")
    browser.visit(f"{site}/jobs/{run.name}")
    assert "line 0\n" in browser.text
    assert "last lines" not in browser.text
    browser.click("Run again")
    browser.click("Run again", "dialog")
    browser.until(f"!document.title.includes({json.dumps(run.name)})")
    browser.wait_for("Jobs of this run")
    assert [job.owner for job in connect().all_jobs("child")] == ["ann@laptop"] * 2


def invert(number):
    return 1 / (number % 1000)


@pytest.mark.ci
def test_the_filter_and_the_errors_reveal_nothing_to_a_read_only_token(site, read_only, browser):
    def fail(line, params):
        raise ValueError(f"{line} {params} {'so ' * 200}needle")

    def find(address, text):
        browser.visit(f"{address}/jobs?text={quote(text)}")
        browser.until("!document.body.innerText.includes('Still searching')")
        return browser.script("[...document.querySelectorAll('a.job')].map(a => a.pathname)")

    with pytest.raises(JobError):
        Job("failing").run(input=["raw://a"], map=fail).wait(show=False)
    columns = ", ".join(f"id + {number} AS column_{number}" for number in range(20))
    sql = f"SELECT {columns} FROM t\nWHERE  city <> 'Tromsø'"
    peerdisco.query(sql, t=from_items([{"id": 1, "city": "Oslo"}])).write("tag://t", format="csv")
    list(peerdisco.map(invert, [1, 47_000], return_exceptions=True))
    for text in ("where city <> 'tromsø'", "map invert"):
        assert len(find(site, text)) == len(find(read_only, text)) == 1
    assert len(find(site, "so needle")) == 1
    assert find(read_only, "so needle") == []

    (path,) = find(site, "map invert")
    browser.visit(f"{read_only}{path}/errors")
    assert "item 1" in browser.text
    assert "47000" not in browser.script(f"fetch('/api/v1{path}/errors').then(r => r.text())")
    browser.visit(f"{site}{path}/errors")
    assert "item 1 47000 in task" in browser.text
    assert browser.violations() == []
    browser.visit(f"{site}{path}/stages/0?only=failed")
    assert "1 of 2 items failed" in browser.text


def test_the_plan_counts_every_step_of_a_profiled_query(site, browser):
    sales = from_items([{"shop": number % 10, "amount": number} for number in range(100)])
    shops = from_items([{"shop": number, "city": "Oslo"} for number in range(5)])
    totals = sales.filter("amount < 70").join(shops, on="shop").group_by("city").agg(n="count(*)")

    def count_rows(**options):
        job = totals.write("tag://totals", format="csv", single_task=False, **options)
        browser.visit(f"{site}/jobs/{job.name}")
        browser.until("document.querySelector('table.plan')")
        cells = "[...document.querySelectorAll('.plan tbody tr')].map(row => row.cells)"
        rows = dict(browser.script(f"{cells}.map(cell => [cell[1].innerText, cell[4].innerText])"))
        return [count for step, count in rows.items() if "amount < 70" in step or "join" in step]

    assert count_rows() == ["not counted"] * 2
    assert count_rows(profile=True) == ["70", "35"]


def test_an_expired_session_leads_to_the_login(whole_node, browser):
    policy = replace(whole_node.node.access.policy(), trusts=lambda _: False)
    with whole_node.serving(whole_node.app(authorize=policy)) as address:
        request = Request(
            f"http://{whole_node.address}/api/v1/login-links",
            b'{"ttl_s": 3}',
            {"Content-Type": "application/json"},
        )
        with urlopen(request, timeout=60) as response:
            token = json.load(response)["link"].partition("#")[2]
        browser.visit(f"http://{address}/login#{token}")
        browser.wait_for("Your session has expired")
        browser.until("document.querySelector('#refusal a')?.click(), document.forms.paste")
        assert "Your session has expired" in browser.text
