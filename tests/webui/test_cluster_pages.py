"""The pages of the cluster and of nodes, and where they lead when their node dies."""

import re
from dataclasses import replace as altered
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from peerdisco import __version__
from peerdisco.host.own_build import own_build
from peerdisco.machine import LogLine, NoLog
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco_common.rest.activity import Agreement, Disagreement, History, Point
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_webui import Access, by_token
from peerdisco_webui.charts import build_charts

pytestmark = pytest.mark.ci

HOSTILE = "<img src=x onerror=alert(2)>"


@pytest.fixture
def others(monkeypatch):
    """Members besides the real node."""
    added: list[MemberView] = []
    real = ClusterApi.members
    monkeypatch.setattr(ClusterApi, "members", lambda api: [*real(api), *added])
    return added


def node(name, url="", address="10.0.0.2:8990", state=MemberState.ALIVE, **more):
    http = url.partition("//")[2]
    return MemberView(id=name, name=name, address=address, state=state, url=url, http=http, **more)


async def page(web, path, **headers):
    async with web.get(path, headers=headers) as response:
        assert response.status == 200
        return await response.text()


def test_a_chart_leaves_out_the_steps_without_samples():
    busy = {255: 4, 270: 4, 300: 1}
    points = tuple(Point(at=at, nodes=1, slots=4, slots_busy=count) for at, count in busy.items())
    slots = build_charts(History(step_s=15, until=300, points=points))[0]
    assert (slots.minutes, slots.steps, slots.top) == (10, 40, "4")
    curve = slots.curves[0]
    assert (curve.line, curve.latest, curve.mean, curve.peak) == (
        "M36 0H38M39 75H40",
        "1",
        "3",
        "4",
    )
    assert build_charts(History(step_s=15, until=600, points=points))[0].curves[0].latest == ""


async def test_the_charts_of_ten_minutes_leave_out_what_is_older(whole_node, web, monkeypatch):
    points = Point(at=3000, nodes=1, slots_busy=77), Point(at=3015, nodes=1, slots_busy=2)
    history = AsyncMock(return_value=History(step_s=15, until=3600, points=points))
    monkeypatch.setattr(whole_node.node.api.activity, "history", history)
    for path in ("/", "/nodes/node-a"):
        assert "peak 77" in await page(web, path)
        assert "busy: mean 2, peak 2" in await page(web, f"{path}?minutes=10")
    assert 'href="/?nodes=tiles&amp;minutes=10"' in await page(web, "/?nodes=tiles")


async def test_every_page_names_the_dead_nodes(others, web):
    assert "See the cluster" not in await page(web, "/data")
    others += [
        node("<b>", state=MemberState.DEAD),
        node("x", state=MemberState.DEAD, ephemeral=True),
    ]
    for path in ("/jobs", "/data", "/settings"):
        assert "&lt;b&gt; is dead." in await page(web, path)


async def test_the_table_has_zones_and_used_memory(others, web):
    assert ">Zone<" not in await page(web, "/")
    others.append(node("b", zone="<east>", memory_used_bytes=1500, memory_bytes=4500))
    html = await page(web, "/")
    assert ">&lt;east&gt;<" in html
    assert "1.5 kB used<small><span>0 of 4.5 kB</span> reserved" in html


async def test_200_nodes_are_tiles_with_those_in_trouble_first(others, web):
    others += [node(f"n{number:03}", slots=8) for number in range(199)]
    others[150] = replace(others[150], state=MemberState.DEAD)
    others[100] = replace(others[100], paused="slow")
    others[170] = replace(others[170], space="read-only")
    html = await page(web, "/")
    names = re.findall(r'<li id="node-[^>]*><a [^>]*><b>([^<]*)', html)
    assert (len(names), names[:3]) == (200, ["n150", "n170", "n100"])
    assert (await page(web, "/?nodes=table")).count('<tr id="node-') == 200


async def test_tiles_are_in_the_order_of_their_numbers_and_without_domains(others, web):
    others += [node(f"w{number}.example.org") for number in range(12, 4, -1)]
    others.append(node("192.168.100.200"))
    labels = re.findall(r'<li id="node-[^>]*><a [^>]*><b>([^<]*)', await page(web, "/"))
    assert labels == ["192.168.100.200", "node-a", *(f"w{number}" for number in range(5, 13))]


async def test_gpus_are_shown_only_where_there_are_some(others, web):
    assert "GPUs" not in await page(web, "/") + await page(web, "/nodes/node-a")
    others.append(node("big", slots=4, gpus=2, gpus_taken=(1.0, 0.25)))
    assert ">1.25/2<" in await page(web, "/")
    html = await page(web, "/nodes/big")
    assert "GPUs taken</dt><dd>1.25 <small>of 2</small>" in html
    assert "62 % used" in html


async def test_versions_are_listed_once_they_differ(others, web):
    assert "Version" not in await page(web, "/")
    others.append(node("old", version="0.0.1"))
    assert ">0.0.1<" in await page(web, "/")


async def test_builds_are_shown_also_where_the_versions_are_equal(others, web):
    assert f"peerdisco {__version__} (build {own_build()})" in await page(web, "/jobs")
    others.append(node("patched", version=__version__, build="0123abcd"))
    assert ">0123abcd<" in await page(web, "/")
    assert "Build</dt><dd>0123abcd<" in await page(web, "/nodes/patched")


async def test_a_disagreement_is_shown(whole_node, web, monkeypatch):
    found = Agreement(agree=("c",), disagree=(Disagreement(name=HOSTILE, lacks=("c",), epoch=9),))
    monkeypatch.setattr(whole_node.node.api.activity, "agreement", AsyncMock(return_value=found))
    html = await page(web, "/")
    assert "&gt; disagrees with node-a." in html
    assert "It does not see c alive." in html
    assert "This is the view of node-a; c sees the same." in html


async def test_a_read_only_session_sees_no_log_and_no_buttons(whole_node, monkeypatch):
    line = LogLine(1.0, "error", "peerdisco", f"private \udcff {HOSTILE}", HOSTILE)
    monkeypatch.setattr(NoLog, "recent", lambda _: (line,))
    monkeypatch.setattr("peerdisco_webui.pages.cluster.WAIT_S", 60)
    # An earlier test's answer may be fresh.
    whole_node.do(whole_node.node.report_fetcher._requests.clear)
    policy = by_token({"reads": Access.READ, "manages": Access.ADMIN}.__getitem__)
    async with whole_node.client(whole_node.app(authorize=policy)) as web:
        for token, status in (("manages", 200), ("reads", 403)):
            headers = {"Authorization": f"Bearer {token}"}
            async with web.get("/api/v1/nodes/node-a/log", headers=headers) as response:
                assert response.status == status
            html = await page(web, "/nodes/node-a", **headers)
            assert ("private" in html, "data-path" in html) == (status == 200,) * 2
            assert HOSTILE not in html


async def test_a_refused_browser_gets_a_page_that_says_why(whole_node):
    async def confirm(token):
        if token == "doubtful":
            raise OSError("cannot confirm the token")
        return token

    known = by_token(lambda token: Access.READ if token == "reads" else Access.PUBLIC)
    async with whole_node.client(whole_node.app(authorize=altered(known, confirm=confirm))) as web:

        async def get(token, **more):
            headers = {"Authorization": f"Bearer {token}", "Accept": "text/html", **more}
            async with web.get("/nodes/add", headers=headers) as response:
                return response.status, response.content_type, await response.text()

        status, kind, text = await get("reads")
        assert (status, kind, "has read-only access" in text) == (403, "text/html", True)
        status, kind, text = await get("doubtful")
        assert (status, kind, "cannot confirm" in text) == (503, "text/html", True)
        assert "node-a" not in text
        status, _, text = await get("reads", Host="another.example")
        assert (status, "node-a" in text) == (403, False)


async def test_the_rest_api_returns_the_data_of_the_cluster_pages(others, web):
    others.append(node("gone", state=MemberState.DEAD))

    async def get(path):
        async with web.get(f"/api/v1/{path}") as response:
            return await response.json() if response.ok else response.status

    assert (await get("nodes/node-a"))["activity"]["memory_used_bytes"] > 0
    assert (await get("nodes/gone"))["missing"] == "it is not running, or cannot be reached"
    assert (await get("nodes/gone/log"), await get("nodes/nobody")) == (503, 404)
    assert (await get("cluster/history"))["missing"] == []
    assert (await get("nodes/node-a/history"))["step_s"] == 15
    assert (await get("cluster/events?node=node-a"))["events"][-1]["kind"] == "started"
    assert await get("cluster/agreement") == {"agree": [], "disagree": [], "undecided": []}


async def test_only_nodes_that_the_browser_can_reach_are_offered(others, web, whole_node):
    version = whole_node.do(whole_node.node.api.cluster.status).version
    others += [
        node("beside", "http://127.0.0.1:1", "127.0.0.1:2", version=version),
        node("loopback-of-another", "http://127.0.0.1:3"),
        node("dead", "https://10.0.0.3:8989", state=MemberState.DEAD),
        node("older", "https://10.0.0.2:8989", version="0.0.1"),
        node("odd", "https://a; script-src *:1", version=version),
    ]
    async with web.get("/jobs") as response:
        html, policy = await response.text(), response.headers["Content-Security-Policy"]
    offered = r'href="(\w+://[^"]*)" data-probe'
    assert re.findall(offered, html) == ["http://127.0.0.1:1/jobs", "https://10.0.0.2:8989/jobs"]
    assert "connect-src http://127.0.0.1:1/healthz 'self';" in policy
    tunnelled = await page(web, "/jobs", Host="localhost:9")
    assert re.findall(offered, tunnelled) == ["https://10.0.0.2:8989/jobs"]


@pytest.mark.parametrize(
    ("origin", "path", "is_allowed"),
    [
        ("https://10.0.0.2:8989", "/healthz", True),
        ("https://10.0.0.2:8989", "/api/v1/status", False),
        ("https://10.0.0.2:8990", "/healthz", False),
        ("null", "/healthz", False),
    ],
)
async def test_cross_origin_requests_from_members_may_only_reach_healthz(
    others, web, origin, path, is_allowed
):
    others.append(node("dead", "https://10.0.0.2:8989", state=MemberState.DEAD))
    async with web.get(
        path, headers={"Origin": origin, "Sec-Fetch-Site": "cross-site"}
    ) as response:
        answer = response.status, response.headers.get("Access-Control-Allow-Origin")
    assert answer == ((200, origin) if is_allowed else (403, None))
