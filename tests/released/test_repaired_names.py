"""What public calls take and return can be imported from where earlier releases had it."""

from importlib import import_module

import pytest

from peerdisco import InvalidTag
from peerdisco_common.rest.upkeep import LayoutRequest

pytestmark = pytest.mark.ci

PLACES = {
    "peerdisco.client.chunking": "Reader",
    "peerdisco.client.chunks": "CHUNK_BYTES LINE_BYTES_MAX",
    "peerdisco.client.connection": "Body",
    "peerdisco.client.inputs": "Input",
    "peerdisco.client.progress": "Show",
    "peerdisco.client.remote_file": "RemoteFile",
    "peerdisco.client.session": "Session",
    "peerdisco.client.sources": "File NamedFile",
    "peerdisco.client.storing.chunk_contents": "Reader",
    "peerdisco.client.storing.chunks": "CHUNK_BYTES LINE_BYTES_MAX",
    "peerdisco.client.storing.sources": "File NamedFile",
    "peerdisco.client.tagging.tags": "Tag Urls",
    "peerdisco.client.tagnames": "InvalidTag TagLike TagRef",
    "peerdisco.client.tags": "Tag Urls",
    "peerdisco.client.walking": "Visit",
    "peerdisco_webui.job_messages": """AttemptView ErrorView EventView JobPage JobState JobSummary
        JobView StageView""",
    "peerdisco_webui.messages": """BlobView ClusterFacts ClusterView Lack Level MemberState
        MemberView TagEvent TagHistory TagPage TagTokenKind TagView Verdict View""",
    "peerdisco_webui.raft_messages": """ElectionView GroupDetail GroupMember GroupState GroupView
        Recovery""",
    "peerdisco_webui.rest.cache": "CachedStage Dropped",
    "peerdisco_webui.rest.jobs": "ErrorView JobState JobSummary JobView",
    "peerdisco_webui.rest.messages": "BlobView ClusterView MemberView TagView",
    "peerdisco_webui.tasks.messages": """AttemptRecord AttemptState CoordinatorChange JobTimeline
        SlowTaskView SpanView StageTimes TaskList TaskState TaskView""",
    "peerdisco_webui.upkeep_messages": """CollectionAction CollectionView Doomed FoundView
        LayoutAction LayoutNode LayoutPlan LayoutRequest LayoutView NodeScrub NodeStorage PassView
        Place PlannedNode QuotaKind QuotaView RepairView ScrubView StorageView Tally UsageView""",
}


@pytest.mark.parametrize("module", PLACES)
def test_a_moved_module_still_exports_its_names(module):
    assert set() == set(PLACES[module].split()) - set(vars(import_module(module)))


def test_moved_classes_are_identical_under_their_old_and_new_paths():
    assert import_module("peerdisco_webui.upkeep_messages").LayoutRequest is LayoutRequest
    assert import_module("peerdisco.client.tagnames").InvalidTag is InvalidTag


def test_a_module_that_never_existed_is_missing():
    with pytest.raises(ModuleNotFoundError):
        import_module("peerdisco_webui.tasks.nothing")
