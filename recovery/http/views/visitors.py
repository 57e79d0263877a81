"""A user of the mounted page, whom the application's own login has admitted."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from starlette.requests import Request

from recovery.model.messages import Access

VISITOR: Final = "recovery.visitor"


@dataclass(frozen=True)
class Visitor:
    """A signed-in user of the web page.

    `form_secret` is the secret behind their CSRF token. `may_act` says whether they may change anything, and `home_url`
    is the page's link back to the application.
    """

    name: str
    form_secret: str = field(repr=False)
    may_act: bool
    home_url: str | None = None

    @property
    def access(self) -> Access:
        """The rights with which the views run. A viewer reaches only the views that change nothing."""
        return Access(self.name, "", (), (), operates=True, created_at=0.0, expires_at=None)


def visitor_of(request: Request) -> Visitor | None:
    """Return the user of a mounted page, or None in the service, where users have tokens."""
    return request.scope.get(VISITOR)
