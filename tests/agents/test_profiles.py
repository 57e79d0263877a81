"""What the coding agents print, recorded from the real programs, and what it means."""

import pytest

from recovery.agents.coding.profiles import PROFILES, events
from tests.agents.agent_output import RECORDED


@pytest.mark.parametrize("name", RECORDED)
def test_what_an_agent_says(name):
    """The answer counts only if the turn has ended well, whatever the exit code."""
    text, expected = RECORDED[name]
    spoken = PROFILES[name.split()[0]].read(events(text))
    assert (spoken.answer, spoken.session, spoken.tokens, spoken.cost_usd) == expected
