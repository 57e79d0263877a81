"""The HTTP reference."""

from tools.reference.http import PAGE, page


def test_the_page_is_up_to_date():
    """It says what the service's own description says."""
    assert PAGE.read_text() == page(), "Run: make reference"
