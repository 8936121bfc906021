"""People read settings, and create, use and revoke tokens, in a real browser."""

from dataclasses import replace

import pytest

from peerdisco import DDFS, Job, connect

pytestmark = [pytest.mark.slow, pytest.mark.needs_extra("chromium")]

CRAWL = """(async () => {
  const seen = new Map(), found = [], waiting = ["/"];
  for (const address of waiting) {
    const response = await fetch(address);
    if ([401, 403].includes(response.status)) found.push(`${address} is refused`);
    if (!response.headers.get("Content-Type").includes("text/html")) continue;
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const changing = "[data-path], form[method=post], [type=file], button:not([data-copy])";
    for (const one of page.querySelectorAll(`main :is(${changing})`)) {
      const isHarmless = one.matches("button:not([data-path])") && one.form?.method === "get";
      if (!isHarmless && !one.closest("time-line")) found.push(`${address}: ${one.outerHTML}`);
    }
    for (const link of page.querySelectorAll("a[href^='/'], a[href^='?']")) {
      const to = new URL(link.getAttribute("href"), new URL(address, location.href));
      const kind = to.pathname + [...to.searchParams.keys()], times = seen.get(kind) ?? 0;
      if (times >= 4 || waiting.includes(to.pathname + to.search)) continue;
      seen.set(kind, times + 1);
      waiting.push(to.pathname + to.search);
    }
  }
  return [waiting, found];
})()"""
"""Follows links, and returns where it was and what there needs more than reading."""


def test_people_search_the_settings(whole_node, browser):
    browser.visit(f"http://{whole_node.address}/")
    browser.click("Settings")
    browser.wait_for("until somebody purges them")
    browser.fill("#q", "Join_after")
    browser.click("Search")
    browser.until("document.querySelectorAll('.settings tbody tr').length == 1")
    assert "--set layout.join_after_s" in browser.text
    browser.fill("#q", "nothing like this")
    browser.click("Search")
    browser.wait_for("Nothing matches")


def test_people_set_the_retention_of_jobs_and_end_it(whole_node, browser):
    cluster = connect(whole_node.address)

    def set_limits(words, **fields):
        browser.click("Set limits")
        browser.until("document.querySelector('dialog').open")
        for name, text in fields.items():
            browser.fill(f"dialog [name={name}]", text)
        browser.click("Set limits", "dialog")
        browser.wait_for(words)
        now = cluster.retention()
        return now.max_age_s, now.max_jobs

    cluster.set_retention(max_age_s=3600)
    try:
        browser.visit(f"http://{whole_node.address}/settings")
        assert set_limits("1 h after its end, or", max_jobs="5000") == (3600, 5000)
        assert set_limits("30 d after its end", max_age_s="30") == (30 * 86400, 5000)
        assert set_limits("until somebody purges", max_age_s="", max_jobs="") == (None, None)
        assert browser.errors == []
    finally:
        cluster.set_retention()


def test_a_read_only_token_is_created_used_and_revoked(whole_node, browser, tmp_path):
    cluster = connect(whole_node.address)
    (tmp_path / "notes").write_text("some text")
    DDFS(cluster).push("notes", [tmp_path / "notes"])
    job = Job("seen", cluster).run(input=["raw://a"], map=lambda line, _: [(line, 1)])
    job.wait()

    settings = f"http://{whole_node.address}/settings?q=join_after"
    browser.visit(settings)
    assert cluster.tokens.list().tokens == ()
    browser.fill("#new-token [name=name]", "guest")
    browser.click("Create token")
    browser.wait_for("reading")
    token = browser.script("document.querySelector('#created .lines code').textContent")
    assert browser.violations() == []
    browser.visit(settings)
    assert token not in browser.script("document.body.textContent")

    policy = replace(whole_node.node.access.policy(), trusts=lambda _: False)
    with whole_node.serving(whole_node.app(authorize=policy)) as address:
        browser.visit(f"http://{address}/settings")
        browser.fill("#token", "wrong")
        browser.click("Log in")
        browser.wait_for("is unknown")
        assert browser.violations() == []
        log_in(browser, token)
        assert "guest" not in browser.text
        visited, unusable = browser.script(CRAWL)
        assert unusable == []
        assert {"/settings", "/data/notes"} <= set(visited)
        assert any(one.startswith("/jobs/seen") for one in visited)

        browser.click("Log out")
        browser.wait_for("Without a token")
        browser.visit(f"http://{address}/jobs")
        log_in(browser, token)

        browser.visit(settings)
        browser.click("Revoke")
        browser.click("Revoke", "dialog")
        browser.wait_for("No tokens are listed")
        browser.visit(f"http://{address}/")
        browser.fill("#token", token)
        browser.click("Log in")
        browser.wait_for("has been revoked")


def log_in(browser, token):
    browser.fill("#token", token)
    browser.click("Log in")
    browser.until("document.querySelector('header').innerText.includes('read-only')")
