"""The page for people: its routes, and signing in. `recovery.http.views` has what it shows."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeAlias
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from recovery.errors import RecoveryError
from recovery.http.problems import Problem, problem_of
from recovery.http.service import Service
from recovery.http.views import bulk, lists, sending, task
from recovery.http.views.chart import Charts
from recovery.http.views.forms import COOKIE, checked_form, from_elsewhere, read_form
from recovery.http.views.site import HEADERS, STATIC, Site, place_of, redirect
from recovery.model.messages import Access

Show: TypeAlias = Callable[[Site, Request, Access], Awaitable[Response]]
SIGNED_IN_SECONDS: Final = 43_200.0
LINK_SECONDS: Final = 600.0
OWN_PLACE: Final = re.compile(r"/(tasks|questions|send|all/\w+|tasks/[\w%.~-]+)?(\?[\w%.~+=&-]*)?", re.ASCII)
"""Where signing in may lead: to a page of this service, and never to another site."""
PLACE_CHARACTERS_MAX: Final = 2_000


class Page:
    """The pages, for whoever has signed in with a token or with the link that `recovery up` prints."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._links: dict[str, tuple[float, str]] = {}
        self._site = Site(service)

    def link(self, name: str) -> str:
        """Return a path that signs somebody in as an operator, once and within 10 minutes."""
        code = secrets.token_urlsafe(32)
        self._links[code] = time.monotonic() + LINK_SECONDS, name
        return f"/login/{code}"

    def routes(self) -> list[Route | Mount]:
        """Return the routes of all pages."""
        return [
            Route("/", self._for_people(partial(lists.overview, Charts(self._site)))),
            Route("/questions", self._for_people(lists.list_questions)),
            Route("/tasks", self._for_people(lists.list_tasks)),
            Route("/tasks/{task:path}", self._for_people(task.show)),
            Route("/tasks/{task:path}", self._for_people(task.act), methods=["POST"]),
            Route("/all/{action}", self._for_people(bulk.confirm)),
            Route("/all/{action}", self._for_people(bulk.act), methods=["POST"]),
            Route("/send", self._for_people(sending.show)),
            Route("/send", self._for_people(sending.send), methods=["POST"]),
            Route("/queues", self._for_people(lists.change_queue), methods=["POST"]),
            Route("/login", self.login, methods=["GET", "POST"]),
            Route("/login/{code}", self.login_once, methods=["GET"]),
            Route("/logout", self.logout, methods=["POST"]),
            Mount("/static", StaticFiles(directory=STATIC)),
        ]

    def _for_people(self, show: Show) -> Callable[[Request], Awaitable[Response]]:
        """Show a page to who has signed in, and errors as a page."""

        async def answer(request: Request) -> Response:
            access = None
            try:
                access = await self._service.access_of(request.cookies.get(COOKIE, ""))
                if access is None and "hx-request" in request.headers:  # Load all of it, not a part of this page.
                    return Response(headers=HEADERS | {"HX-Redirect": login_path(place_of(request))})
                if access is None:
                    return redirect(login_path(place_of(request)))
                return await show(self._site, request, access)
            except (RecoveryError, Problem) as error:
                return await self._error(request, error, access)

        return answer

    async def _error(self, request: Request, error: RecoveryError | Problem, access: Access | None = None) -> Response:
        problem = problem_of(error)
        return await self._site.render("error", request, access, problem.status, problem=problem)

    async def login(self, request: Request) -> Response:
        """Ask for a token, keep it in a cookie, and go on to the page that was wanted."""
        if request.method == "GET":
            return await self._site.render(
                "login", request, None, is_wrong=False, wanted=own_place(request.query_params.get("next"))
            )
        try:
            fields = await read_form(request)
            token = fields.get("token", "").strip()
            wanted = own_place(fields.get("next"))
            is_known = not from_elsewhere(request) and await self._service.access_of(token) is not None
        except (RecoveryError, Problem) as error:
            return await self._error(request, error)
        return (
            signed_in(request, token, wanted)
            if is_known
            else await self._site.render("login", request, None, 403, is_wrong=True, wanted=wanted)
        )

    async def login_once(self, request: Request) -> Response:
        """Sign in who has the link that `recovery up` has printed."""
        if request.method != "GET":  # Something that only looks at links must not use it up.
            return Response(headers=HEADERS)
        valid_until, name = self._links.pop(request.path_params["code"], (0.0, ""))
        if time.monotonic() > valid_until:
            return await self._site.render("login", request, None, 403, is_wrong=True, wanted="/")
        create = self._service.queue.create_token
        token = await self._service.call(create, name, operates=True, answers=True, expires_in=SIGNED_IN_SECONDS)
        if access := await self._service.access_of(token):
            self._site.linked.add(access.token_id)
        return signed_in(request, token)

    async def logout(self, request: Request) -> Response:
        """Forget the token in this browser."""
        try:
            fields = await checked_form(request)
        except Problem as error:
            return await self._error(request, error)
        response = redirect(login_path(fields.get("next")))
        response.delete_cookie(COOKIE)
        return response


def own_place(place: str | None) -> str:
    """Return a path with its query if it is one of our pages, else that of the overview."""
    return place if place and len(place) <= PLACE_CHARACTERS_MAX and OWN_PLACE.fullmatch(place) else "/"


def login_path(wanted: str | None) -> str:
    """Return where to sign in on the way to a page."""
    place = own_place(wanted)
    return "/login" if place == "/" else f"/login?{urlencode({'next': place})}"


def signed_in(request: Request, token: str, wanted: str = "/") -> Response:
    """Keep a token in the browser, where no script can read it.

    The browser sends it along with a link from another site, but not with a form. So no GET may change anything.
    """
    response = redirect(wanted)
    is_secure = request.url.scheme == "https"
    response.set_cookie(COOKIE, token, max_age=int(SIGNED_IN_SECONDS), httponly=True, samesite="lax", secure=is_secure)
    return response
