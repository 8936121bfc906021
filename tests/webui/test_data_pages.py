"""Pages of tags on a whole node."""


async def tag(web, name, *urls):
    body = {"urls": [[url] for url in urls]}
    async with web.put(f"/api/v1/tags/{name}", json=body) as response:
        assert response.status == 200


async def test_tags_of_jobs_are_listed_separately(web):
    jobs = [f"disco:{kind}:j@{number}" for kind in ("input", "job") for number in range(60)]
    people = ["a", "disco:results:j@1", "logs"]
    for name in (*people, *jobs):
        await tag(web, name)
    async with web.get("/data") as response:
        html = await response.text()
    assert people == [name for name in (*people, *jobs) if f">{name}</a>" in html]
    async with web.get("/data", params={"prefix": "disco:"}) as response:
        assert ">disco:input:j@0</a>" in await response.text()


async def test_the_data_page_shows_sizes_and_pages(web):
    async with web.post("/api/v1/blobs", data=b"x" * 1500) as response:
        url = f"blob:{(await response.json())['id']}"
    for number in range(60):
        await tag(web, f"logs:{number:02}", url)
    async with web.get("/data", params={"prefix": "logs:"}) as response:
        html = await response.text()
    assert "1.5 kB" in html
    assert "logs:49" in html
    assert "logs:50" not in html
    assert "after=logs%3A49" in html


async def test_the_page_of_a_protected_tag_causes_no_password_dialogue(web):
    headers = {"X-Peerdisco-Tag-Token": "s3cret"}
    body = {"urls": [["raw://concealed"]]}
    async with web.post("/api/v1/tags/secret", json=body, headers=headers) as response:
        assert response.status == 200
    async with web.get("/data/secret", headers={"Accept": "text/html"}) as response:
        page = await response.text()
        assert (response.status, response.content_type) == (401, "text/html")
        assert "WWW-Authenticate" not in response.headers
    assert "read token" in page
    assert "concealed" not in page
    async with web.get("/data", headers={"Accept": "text/html"}) as response:
        assert response.status == 200


async def test_an_unchanged_page_is_not_sent_again(web):
    async with web.get("/data") as response:
        etag = response.headers["ETag"]
    async with web.get("/data", headers={"If-None-Match": etag}) as response:
        assert response.status == 304
        assert await response.read() == b""
