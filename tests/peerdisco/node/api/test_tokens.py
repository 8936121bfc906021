"""Tokens at a whole node: creating, listing and revoking them, and what a read-only one can do."""

import asyncio
import itertools
import random
import re
import time
from dataclasses import replace
from types import SimpleNamespace
from urllib.parse import quote

import aiohttp
import pytest

import peerdisco
from peerdisco import DDFS, Job, Refused, connect, jobpack, result_iterator
from peerdisco.client.errors import NotFound
from peerdisco.errors import JoinRefused
from peerdisco.host.own_client import CLIENT_PATH
from peerdisco.node.joining.joining import redeem_token
from peerdisco.node.startup import client_file
from peerdisco.security.tokens import JOIN_PREFIX, check_grant, grant_in, parse_token
from peerdisco_common.units import parse_duration
from peerdisco_common.urls import JOB_TAG, blob_id
from peerdisco_webui import Access
from peerdisco_webui.app import ROUTES

pytestmark = pytest.mark.ci

WRITE = {"X-Peerdisco": "1"}
SECRET = "s3cret-of-the-job"
TAG_TOKEN = "s3cret-of-the-tag"

READABLE = re.compile(
    r"""
    /(jobs|data)?(/\{name\}(/stages/\{stage\})?)? | /metrics | /settings | /api/v1/openapi\.json
    | /api/v1/(status|health|members|gc|layout|storage|scrub|usage|quotas|dht|cache)
    | /api/v1/lost-files
    | /api/v1/(settings|retention|usage/tree) | /api/v1/jobs/\{name\}/results/(preview|download)
    | /api/v1/tags/\{name\}/(copies|preview|download|files(/\{file\}(/preview|/image)?)?)
    | /jobs/\{name\}/stages/\{stage\}/tasks/\{task\}
    | (/api/v1)?/jobs/\{name\}/stages/\{stage\}/tasks/\{task\}/stack
    | /api/v1/jobs/\{name\}/(errors|bad-records|description|batches/\{first\}) | /(job|config)\.html
    | /jobs/\{name\}/(results|errors|events|inputs|purge)
    | /storage | /data/\{name\}/history | /api/v1/tags/\{name\}/versions/\{version\}
    | (/api/v1)?/schedules(/\{name\})? | /api/v1/jobs/\{name\}/run
    | /events | /nodes/\{name\} | /api/v1/nodes/\{name\}(/history)?
    | /api/v1/cluster/(history|events|agreement)
    | /api/v1/raft(/\{name\})? | /api/v1/blobs(/\{id\})? | /api/v1/blob-batches
    | /api/v1/jobs(/\{name\}(/(results|events|resumable|batches|timeline|stages/\{stage\}/tasks))?)?
    | /api/v1/tags(/\{name\}(/history|/attributes(/\{key\})?)?)?
    | (/proxy/\{proxied\}/GET)?(
        /disco/version | /disco/\{node\}/\{hash\}/\{job\}/\{attempt\}/\{label\}
        | /disco/ctrl/(joblist|jobinfo|rawevents|jobevents|nodeinfo|load_config_table)
        | /disco/ctrl/get_(settings|blacklist|gc_blacklist)
        | /ddfs/tags.* | /ddfs/tag/\{name\}(/\{attribute\})? | /ddfs/\{volume\}/(tag|blob)/.*
        | /ddfs/ctrl/(gc_status|gc_stats|safe_gc_blacklist)
    )
    """,
    re.VERBOSE,
)
"""Routes of which somebody has checked that they change nothing, run nothing and show no secret."""


@pytest.fixture(scope="module")
def cluster(whole_node):
    return connect(whole_node.address)


@pytest.fixture
async def stranger(whole_node):
    """A client of the node's own policy, but without trust in local users. It keeps cookies."""
    policy = replace(whole_node.node.access.policy(), trusts=lambda _: False)
    jar = aiohttp.CookieJar(unsafe=True)
    app = whole_node.app(authorize=policy)
    async with whole_node.client(app, headers=WRITE, cookie_jar=jar) as client:
        yield client


async def ask(client, token, path="/api/v1/members", method="GET", **more):
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    async with client.request(method, path, headers=headers, **more) as response:
        return response.status, await response.read()


async def log_in(client, token):
    return (await ask(client, token.rpartition("#")[2], "/api/v1/login", "POST"))[0]


@pytest.mark.parametrize("by", ["id", "name", "client"])
async def test_a_token_is_listed_until_it_is_revoked(cluster, stranger, by):
    made = cluster.tokens.create(name=f"by {by}", ttl_s=3600)
    (listed,) = [one for one in cluster.tokens.list().tokens if one.id == made.id]
    assert (listed.name, listed.kind, listed.read_only) == (f"by {by}", "client", False)
    assert listed.expires_at == pytest.approx(listed.created_at + 3600, abs=60)
    assert "@" in listed.creator
    status, body = await ask(stranger, made.client, "/api/v1/tokens")
    assert (status, grant_in(made.client).encode() in body) == (200, False)

    which = {"id": made.id, "name": listed.name, "client": made.client}[by]
    for _ in range(2):  # as after a lost response
        assert "not exclude anyone" in cluster.tokens.revoke(which).notices[0]
    assert made.id not in [one.id for one in cluster.tokens.list().tokens]
    with pytest.raises(Refused, match="has been revoked"):  # although this user needs no token
        connect(made.client).members()


async def test_an_unlisted_token_can_be_revoked_by_its_text(whole_node, cluster, stranger):
    token, _ = whole_node.node.access.issue("client", 3600)
    assert (await ask(stranger, token))[0] == 200
    cluster.tokens.revoke(token)
    assert (await ask(stranger, token))[0] == 401


@pytest.mark.quick
def test_a_revocation_lists_the_derived_tokens_that_stay_valid(cluster):
    parent = cluster.tokens.create(name="parent")
    child = connect(parent.client).tokens.create(name="child")
    assert child.id in cluster.tokens.revoke("parent").notices[1]
    assert connect(child.client).members()


@pytest.mark.quick
def test_a_name_that_is_unknown_or_ambiguous_revokes_nothing(cluster):
    twins = [cluster.tokens.create(name="twin") for _ in range(2)]
    with pytest.raises(Refused, match=f"by its id .*{twins[0].id}"):
        cluster.tokens.revoke("twin")
    for unknown in ("nobody", ""):
        with pytest.raises(NotFound, match="token list"):
            cluster.tokens.revoke(unknown)
    assert all(connect(one.client).members() for one in twins)


@pytest.mark.parametrize(
    "body", [{"readonly": True}, {"ttl_s": 0}, {"ttl_s": 1e30}, {"name": "a\nb"}, {"name": "-"}, []]
)
async def test_invalid_token_options_are_refused(web, body):
    assert (await ask(web, "", "/api/v1/tokens", "POST", json=body))[0] == 400


@pytest.mark.quick
def test_an_expired_read_only_token_does_not_become_the_trusted_users_access(whole_node):
    token, _ = whole_node.node.access.issue("client", -5, read_only=True, strict=True)
    with pytest.raises(Refused, match="has expired"):
        connect(f"http://:{token}@{whole_node.address}").members()


def test_earlier_releases_accept_strict_tokens_but_no_read_only_ones(whole_node, cluster):
    secret, now = whole_node.node.identity.secret, time.time()
    check_grant(secret, "api", grant_in(cluster.tokens.create(name="full").client), now)
    with pytest.raises(ValueError, match="another cluster"):
        check_grant(secret, "api", grant_in(cluster.tokens.create(read_only=True).client), now)


@pytest.mark.quick
async def test_a_join_token_lasts_as_asked_until_it_is_revoked(whole_node, cluster):
    made = cluster.tokens.join(ttl_s=parse_duration("52w1d"))
    token, secret = parse_token(made.command, JOIN_PREFIX), whole_node.node.identity.secret
    check_grant(secret, "join", token.grant, time.time() + 364 * 86400)
    assert (await redeem_token(token, time.time)).raw == secret.raw
    assert "not exclude anyone who has joined" in cluster.tokens.revoke(made.command).notices[0]
    with pytest.raises(JoinRefused, match="has been revoked"):
        await redeem_token(token, time.time)


@pytest.mark.quick
async def test_a_session_is_read_only_if_its_link_is_and_can_be_revoked(cluster, stranger):
    made = cluster.tokens.login(read_only=True)
    assert await log_in(stranger, made.link) == 204
    assert (await ask(stranger, "", "/jobs"))[0] == 200
    assert (await ask(stranger, "", "/api/v1/login-links", "POST"))[0] == 403
    assert cluster.tokens.revoke(made.id).token.kind == "session"
    assert (await ask(stranger, "", "/jobs"))[0] == 401
    unused = cluster.tokens.login()
    cluster.tokens.revoke(unused.id)
    assert await log_in(stranger, unused.link) == 401


@pytest.mark.quick
async def test_logging_out_ends_a_session_but_not_a_pasted_token(cluster, stranger):
    for secret, after in (
        (cluster.login_link(), 401),
        (cluster.tokens.create(ttl_s=60).client, 200),
    ):
        assert await log_in(stranger, secret) == 204
        assert (await ask(stranger, ""))[0] == 200
        (cookie,) = stranger.cookie_jar
        token = cookie.value
        assert (await ask(stranger, "", "/api/v1/logout", "POST"))[0] == 204
        assert (await ask(stranger, ""))[0] == 401
        assert (await ask(stranger, token))[0] == after


def test_every_route_for_read_only_tokens_has_been_checked(whole_node):
    """Add a route to READABLE only if it changes nothing, runs nothing and shows no secret."""
    routes = [one for one in whole_node.app()[ROUTES] if one.access is Access.READ]
    assert [one.path for one in routes if not READABLE.fullmatch(one.path)] == []
    assert {one.method for one in routes} == {"GET"}


@pytest.fixture(scope="module")
def contents(cluster, tmp_path_factory):
    """The names of ended jobs, and the ids of the blobs that have their packs and items."""
    files = DDFS(cluster)
    files.tag("guarded", [["raw://a"]])
    files.setattr("guarded", "ddfs:write-token", TAG_TOKEN)
    jobs = [
        Job(name, cluster).run(input=["raw://a"], map=lambda line, _: [(line, 1)], params=params)
        for name, params in (("small", SECRET), ("large", [SECRET, random.randbytes(1 << 20)]))
    ]
    brought = tmp_path_factory.mktemp("brought") / "private.txt"
    brought.write_text(SECRET * 100_000)
    jobs.append(Job("brings", cluster).run(input=[str(brought)], map=lambda line, _: []))
    for job in jobs:
        job.wait(timeout=60)
    items = peerdisco.map(len, [random.randbytes(2 << 20)], name="items", peer=cluster)
    assert list(items) == [2 << 20]
    names = [job.name for job in jobs]
    deadline = time.monotonic() + 60
    while not all(files.exists(JOB_TAG + name) for name in names):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    small, large = (files.urls(JOB_TAG + name) for name in names[:2])
    hidden = [blob_id(urls[0]) for urls in (small[0], large[0], large[1])]
    return [*names, items.name], hidden


async def test_a_read_only_token_changes_nothing_and_sees_no_secret_on_any_route(
    whole_node, cluster, stranger, contents
):
    """No response may contain a pack, a token, or the ID of a blob with code."""
    (jobs, hidden), token = contents, cluster.tokens.create(read_only=True).client
    files = DDFS(cluster)
    tags = files.list()
    of_items = [blob_id(urls[0]) for tag in tags if ":input:" in tag for urls in files.urls(tag)]
    assert of_items
    values = {
        "name": [*jobs, *tags],
        "job": jobs,
        "id": hidden,
        "stage": ["0"],
        "kind": ["read", "write"],
        "attribute": ["urls", "ddfs:write-token"],
        "key": ["ddfs:write-token"],
    }
    secrets = [SECRET, TAG_TOKEN, grant_in(token), *of_items]
    secrets = [jobpack.MAGIC[:-1], *(one.encode() for one in secrets)]

    def state():
        views = [cluster.tag(name, token=TAG_TOKEN) for name in files.list()]
        listed = [(one.name, one.state) for one in cluster.all_jobs()]
        paused = [one.paused for one in cluster.members()]
        upkeep = cluster.layout().epoch, cluster.quotas(), cluster.collection().generation
        return views, listed, paused, upkeep, cluster.tokens.list()

    before, served = state(), 0
    for route in whole_node.app()[ROUTES]:
        keys = re.findall(r"\{(\w+)\}", route.path)
        choices = [values.get(key, ["x"]) for key in keys]
        queries = jobs if "/disco/ctrl/" in route.path else [""]
        cases = itertools.product(queries, *choices)
        for job, *chosen in cases if route.access <= Access.READ else [next(cases)]:
            path = route.path.format_map(dict(zip(keys, map(quote, chosen), strict=True)))
            headers = {"Authorization": f"Bearer {token}", "X-Peerdisco-Tag-Token": TAG_TOKEN}
            async with stranger.request(
                route.method, path, params={"name": job} if job else {}, headers=headers
            ) as response:
                status, body = response.status, await response.read()
            assert status == 403 or route.access <= Access.READ, path
            assert status != 500, (path, body)
            unasked = [one.encode() for one in hidden if one not in path]
            assert [one for one in (*secrets, *unasked) if one in body] == [], path
            served += status == 200
    assert state() == before
    assert served > 100
    for blob in hidden:
        status, _ = await ask(stranger, token, f"/api/v1/blobs/{blob}")
        assert status == 403
        assert (
            await ask(stranger, cluster.tokens.create(ttl_s=60).client, f"/api/v1/blobs/{blob}")
        )[0] == 200
    plain = cluster.put_blob(b"plain").id
    batch = f"/api/v1/blob-batches?ids={','.join([*hidden, plain])}"
    async with stranger.get(batch, headers={"Authorization": f"Bearer {token}"}) as response:
        assert list((await response.json())["contents"]) == [plain]


def test_a_read_only_program_reads_results_and_data_but_runs_nothing(cluster, contents, tmp_path):
    (tmp_path / "notes").write_bytes(b"some text to be read")
    DDFS(cluster).push("notes", [tmp_path / "notes"])
    reader = connect(cluster.tokens.create(read_only=True).client)
    assert [file.read() for file in DDFS(reader).pull("notes")] == [b"some text to be read"]
    results = reader.job(contents[0][0]).results
    assert list(result_iterator(results, peer=reader)) == [("a", 1)]
    with pytest.raises(Refused, match="read-only"):
        Job("refused", reader).run(input=["raw://a"], map=lambda line, _: [(line, 1)])


@pytest.mark.quick
async def test_the_client_file_is_renewed(whole_node, cluster, tmp_path, monkeypatch):
    """The file is rewritten when its token is revoked, and when the token is old."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(client_file, "CHECK_INTERVAL_S", 0.01)
    access, path = whole_node.node.access, tmp_path / CLIENT_PATH
    path.parent.mkdir()
    node = SimpleNamespace(
        config=replace(whole_node.node.config, http_host="192.0.2.1"),
        access=access,
        invitations=SimpleNamespace(
            client_string=lambda grant="": grant or access.issue("client", 3600)[0]
        ),
    )
    with client_file.maintain_client_file(tmp_path) as start:
        start(node)
        for outdate in (
            cluster.tokens.revoke,
            lambda _: monkeypatch.setattr(client_file, "RENEW_AFTER_S", 0),
        ):
            old = path.read_text()
            outdate(old)
            for _ in range(6000):
                if path.read_text() != old:
                    break
                await asyncio.sleep(0.01)
            assert path.read_text() != old
    assert list(tmp_path.glob(".config/peerdisco/*")) == []


async def test_a_new_tokens_name_becomes_the_owner_of_its_data_on_any_node(nodes):
    async with nodes[0].client(nodes[0].app(), headers=WRITE) as maker:
        app = nodes[1].app(authorize=nodes[1].node.access.policy())
        async with nodes[1].client(app, headers=WRITE) as other:
            for name in ("ada", "ben"):
                async with maker.post("/api/v1/tokens", json={"name": name}) as response:
                    grant = grant_in((await response.json())["client"])
                headers = {"Authorization": f"Bearer {grant}"}
                path = f"/api/v1/tags/of-{name}"
                async with other.put(path, json={"urls": []}, headers=headers) as response:
                    assert (await response.json())["owner"] == name


async def test_a_browser_is_told_on_a_page_what_its_token_may_not_see(web, stranger):
    async with web.post("/api/v1/tokens", json={"read_only": True}) as response:
        grant = grant_in((await response.json())["client"])
    headers = {"Authorization": f"Bearer {grant}", "Accept": "text/html"}
    async with stranger.get(f"/data/{JOB_TAG}any", headers=headers) as response:
        assert (response.status, response.content_type) == (403, "text/html")
