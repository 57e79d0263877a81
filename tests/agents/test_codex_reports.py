"""What the worker concludes from the events of Codex's server."""

import pytest

from recovery.agents.reports import read_codex_server


@pytest.mark.parametrize(("status", "began"), [("interrupted", True), ("failed", False)])
def test_an_interrupted_turn_may_have_run_a_command_that_it_has_not_reported(status, began):
    assert read_codex_server([{"type": "turn.started"}, {"type": "turn.failed", "status": status}]).began is began
