"""Calls every operation of the REST API, using only the OpenAPI description to build requests."""

import json
import time
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import parse_qs, quote, urlencode, urlsplit

import peerdisco

WAIT_S = 60
UPLOAD = "a-random-name-of-an-upload"


def index_operations(document):
    """Return the method, path and description of each operation, by its name."""
    return {
        operation["operationId"]: (method.upper(), path, operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }


class Tour:
    """A client that passes each exchange to `check`. `names` contains the path parameters."""

    def __init__(self, address, document, check):
        self.address = address
        self.names = {"node": "node-a", "group": "layout", "stage": 0, "task": 0, "first": 0}
        self._operations = index_operations(document)
        self._check = check

    def __call__(self, name, body=None, /, *, status=None, headers=(), **query):
        method, path, operation = self._operations[name]
        headers = dict(headers)
        # Like generated clients, send every default value explicitly.
        for parameter in operation["parameters"]:
            if "default" in parameter["schema"]:
                values = query if parameter["in"] == "query" else headers
                values.setdefault(parameter["name"], parameter["schema"]["default"])
        data = body
        if isinstance(body, dict):
            data, headers["Content-Type"] = json.dumps(body), "application/json"
        path = path.format_map({key: quote(str(text), "") for key, text in self.names.items()})
        with closing(HTTPConnection(self.address, timeout=WAIT_S)) as connection:
            connection.request(method, f"{path}?{urlencode(query)}", data, headers)
            response = connection.getresponse()
            result = response.read()
        assert response.status == status if status else response.status < 300, (name, result)
        media_type = response.headers.get_content_type() if result else ""
        result = json.loads(result) if media_type.endswith("json") else result
        self._check(operation, body, response.status, media_type, result)
        return result

    def each(self, names):
        for name in names.split():
            self(name)


def visit_everything(call, folder):
    visit_blobs(call)
    visit_tags(call)
    visit_files(call)
    visit_jobs(call)
    visit_items_and_outputs(call)
    visit_schedules(call, folder)
    visit_access(call)
    visit_cluster(call)
    visit_storage(call)


def visit_blobs(call):
    blob = call("upload_blob", b"\xff\x00\r\n", headers={"X-Peerdisco-Upload": UPLOAD})["id"]
    call.names.update(blob=blob, upload=UPLOAD)
    call("resume_upload", b"", offset=call("interrupt_upload")["size"])
    call("list_blobs", ids=blob)
    call("upload_blobs", {"contents": ["YQ==", ""]})
    call("download_blobs", ids=blob)
    call("pin_blobs", {"ids": [blob]})
    call.each("download_blob relay_connection")
    call("download_blob", headers={"Range": "bytes=1-2"}, status=206)
    call("download_blob", headers={"Range": "bytes=9-"}, status=416)
    call("download_blob", headers={"If-None-Match": f'"{blob}"'}, status=304)


def visit_tags(call):
    call.names.update(tag="tour:links", key="a/b c", kind="read", version=1)
    call("append_to_tag", {"urls": [["raw://a"]]})
    call("replace_tag", {"urls": [["raw://b"]]})
    call("replace_tag", {"urls": []}, headers={"If-Match": '"1"'}, status=412)
    call.each("get_tag list_tags get_tag_history get_tag_version revert_tag drop_tag_versions")
    call("set_attribute", {"value": "1"})
    call.each("list_attributes get_attribute delete_attribute get_tag_token")
    call("set_tag_token", {"token": "hush"})
    call("get_tag", status=401)
    call("remove_tag_token", headers={"X-Peerdisco-Tag-Token": "hush"})
    call.each("delete_tag undelete_tag")


def visit_files(call):
    call.names.update(tag="tour:files", file="in/a.png")
    call("upload_file", b"", name="in/a.png", dry_run=1, status=204)
    call("upload_file", b"\x89PNG\r\n\x1a\n" + bytes(32), name="in/a.png")
    call("download_file", status=307)
    call.names["file"] = call("list_files")["files"][0]["id"]
    call.each("download_file get_image preview_file count_copies")
    call.names["tag"] = "tour:text"
    call("append_text", b"b\na\nb\n")
    call.each("preview_tag download_tag")


def visit_jobs(call):
    job = call("submit_job", {"input": ["tour:text"], "map": "cat", "reduce": "uniq"})["name"]
    call.names["job"] = job
    assert "ready" == call("get_job", since=1 << 40, wait_s=30)["state"]
    call.each("list_jobs list_results list_job_events describe_job list_bad_records list_tasks")
    call.each("get_task_stacks get_timeline preview_results download_results list_cache")
    call("drop_cache", all=1)
    call("find_needed_jobs", {"jobs": [job]})
    call("purge_jobs", {"jobs": [call("rerun_job")["name"]]})
    call.names["job"] = call("submit_job", {"input": ["raw://a"], "map": "exit 3"})["name"]
    assert call("get_job", since=1 << 40, wait_s=30)["error"]
    call.each("list_job_errors list_resumable_stages kill_job purge_job")


def visit_items_and_outputs(call):
    with peerdisco.Executor(peer=call.address) as executor:
        assert 1 == executor.submit(abs, -1).result(WAIT_S)
        call.names["job"] = call("list_jobs")["jobs"][0]["name"]
        call.each("list_batches download_safe_batch")
        call("add_items", {"first": 1})
    job = {"input": ["raw://a"], "map": "cat", "reduce": f"sleep {WAIT_S}"}
    call.names["job"] = call("submit_job", job)["name"]
    status = call("get_job")
    while not any(stage["done"] for stage in status["stages"]):
        assert status["state"] != "dead"
        status = call("get_job", since=status["version"], wait_s=30)
    path = call("locate_output", url=call("list_stage_outputs")["outputs"][0])["path"]
    call("download_segment", url=parse_qs(urlsplit(path).query)["url"][0])
    call.each("get_node kill_job")


def visit_schedules(call, folder):
    (folder / "hello.py").write_text("print(open('left.txt', 'w').write('hello'))")
    run = peerdisco.run_program(folder / "hello.py", peer=call.address)
    call.names.update(job=run.name, schedule="tour")
    call("get_job", since=1 << 40, wait_s=30)
    call.each("get_run get_run_output download_run_output download_run_files")
    pack = call("upload_blob", call("download_job_pack"))["id"]
    call("add_schedule", {"pack": pack, "cron": "0 0 29 2 *"})
    call("roll_back_schedule", status=409)
    call("resolve_schedule", {"decision": "accept"}, status=409)
    call("backfill_schedule", {"since": 1, "until": time.time() - WAIT_S, "confirmed": True})
    call.each("trigger_schedule pause_schedule resume_schedule")
    call.each("list_schedules get_schedule remove_schedule")


def visit_access(call):
    token = call("create_token", {"name": "tour", "read_only": True})["client"]
    bearer = {"Authorization": f"Bearer {token}"}
    call("log_in", headers=bearer)
    call("list_tokens", headers=bearer, status=403)
    call("download_installer", headers=bearer, status=403)
    call.each("create_join_command create_join_lines create_login_link list_tokens log_out")
    call("revoke_token", {"token": "tour"})
    call.names["secret"] = "TOUR"
    call("set_secret", {"value": "hush"})
    call.each("list_secrets remove_secret")
    call("set_webhook", {"url": f"http://{call.address}/healthz"})
    call.each("test_webhook get_webhook remove_webhook")


def visit_cluster(call):
    call.each("get_openapi check_alive check_ready get_status get_health get_metrics list_members")
    call.each("list_settings get_node_log get_node_history get_cluster_history get_agreement")
    call.each("pause_node resume_node list_cluster_events list_raft_groups get_raft_group")
    call("set_slots", {"slots": 2})
    # These would succeed only with TLS, with lost nodes or with an SSH key.
    call("get_certificate", status=404)
    call("recover_raft_group", {"keep": "node-a"}, status=409)
    call("recover_cluster", {"nodes": ["nobody"]}, status=404)
    assert not call("list_deployments")["available"]
    call("start_deployment", {"host": ""}, status=409)
    call.names["deployment"] = "none"
    call("get_deployment", status=404)
    call("confirm_deployment", {"fingerprint": ""}, status=404)


def visit_storage(call):
    call("control_gc", {"action": "dry_run"})
    call("plan_layout", {"action": "replicas", "replicas": 4})
    call("change_layout", {"action": "replicas", "replicas": 4})
    call("set_quota", {"kind": "prefix", "name": "tour", "bytes": 1 << 40})
    call("set_retention", {})
    call("find_key", key="tag://tour:text")
    call.each("get_gc get_layout get_storage start_repair start_scrub get_scrub get_usage")
    call.each("list_lost_files")
    call.each("list_quotas get_retention get_tag_tree")
    call("remove_quota", kind="prefix", name="tour")
