"""The release check plants faults by replacing text. These tests fail if that text is no longer in the source."""

from tests.plugins.commands import ROOT
from tests.suite.planted_faults import faults


def test_each_planted_fault_finds_its_place():
    stale = [fault.name for fault in faults() if (ROOT / "recovery" / fault.file).read_text().count(fault.old) != 1]
    assert not stale, "the code has changed: update tests/suite/faults.txt"
