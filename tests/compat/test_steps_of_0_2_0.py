"""The service of 0.2.0 takes the steps of this release's workers, and its worker replays them."""

import pytest

from recovery import Queue
from recovery.testing import run_claimable
from tests.migrations.commands import FIRM
from tests.migrations.commands import released as released
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Api
from tests.plugins.steps import attention

pytestmark = pytest.mark.slow


@on_sqlite
def test_9_2_cleanups_and_rows_meet_0_2_0(released):
    exec(FIRM, firm := {"__name__": __name__})
    with Queue.open(released.url, principal="firm") as queue:
        token = queue.create_token("firm", sends_to=["echo"], works_on=["default"])
        task_id = queue.send("default", {}).task_id
        with Queue.open(Api(released).url.replace("//", f"//:{token}@")) as remote:
            run_claimable(remote, firm["handler"])
        queue.finish(queue.claim("w", ["echo"]), None)
        released.end(released.start("work", "--as", "firm", "--handler", "firm:handler", "--once"))
        assert (queue.task(task_id).result, attention(queue)) == (["ann", "ann"], {})
