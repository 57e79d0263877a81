"""The routes of the web interface, and its sign-in. The views are in `recovery.http.views`."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeAlias
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from recovery.errors import RecoveryError
from recovery.http.problems import Problem, problem_of
from recovery.http.service import Service
from recovery.http.views import bulk, lists, sending, task
from recovery.http.views.chart import Charts
from recovery.http.views.forms import COOKIE, checked_form, is_cross_origin, read_form
from recovery.http.views.site import HEADERS, STATIC, Site, path_and_query, redirect, root_of
from recovery.http.views.visitors import visitor_of
from recovery.model.excerpts import Reading, reading
from recovery.model.messages import Access

Show: TypeAlias = Callable[[Site, Request, Access], Awaitable[Response]]
SIGNED_IN_SECONDS: Final = 43_200.0
LINK_SECONDS: Final = 600.0
FROM_LINK: Final = ".link"
"""Follows the token in the cookie if a sign-in link has created it, so that it belongs to this session alone."""
SAFE_REDIRECT_PATH: Final = re.compile(r"/(tasks|questions|send|all/\w+|tasks/[\w%.~-]+)?(\?[\w%.~+=&-]*)?", re.ASCII)
"""Matches the paths that a sign-in may redirect to. These are pages of this service, never another site."""
PATH_CHARACTERS_MAX: Final = 2_000


class Page:
    """The web interface. Users sign in with a token, or with the link that `recovery up` prints."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._links: dict[str, tuple[float, str]] = {}
        self._site = Site(service)

    def link(self, name: str) -> str:
        """Return the path of a single-use link that signs a user in as an operator. It expires after 10 minutes."""
        code = secrets.token_urlsafe(32)
        self._links[code] = time.monotonic() + LINK_SECONDS, name
        return f"/login/{code}"

    def routes(self) -> list[Route | Mount]:
        """Return the Starlette routes of the web interface."""
        return [
            *self.views(),
            Route("/send", self._require_sign_in(sending.show)),
            Route("/send", self._require_sign_in(sending.send), methods=["POST"]),
            Route("/login", self.login, methods=["GET", "POST"]),
            Route("/login/{code}", self.login_once, methods=["GET"]),
            Route("/logout", self.logout, methods=["POST"]),
        ]

    def views(self) -> list[Route | Mount]:
        """Return the routes that a mounted page has too."""
        return [
            Route("/", self._require_sign_in(partial(lists.overview, Charts(self._site)))),
            Route("/questions", self._require_sign_in(lists.list_questions)),
            Route("/tasks", self._require_sign_in(lists.list_tasks)),
            Route("/tasks/{task:path}", self._require_sign_in(task.show)),
            Route("/tasks/{task:path}", self._require_sign_in(task.act), methods=["POST"]),
            Route("/all/{action}", self._require_sign_in(bulk.confirm)),
            Route("/all/{action}", self._require_sign_in(bulk.act), methods=["POST"]),
            Route("/queues", self._require_sign_in(lists.change_queue), methods=["POST"]),
            Route("/schedules", self._require_sign_in(lists.run_schedule), methods=["POST"]),
            Mount("/static", StaticFiles(directory=STATIC)),
        ]

    def _require_sign_in(self, show: Show) -> Callable[[Request], Awaitable[Response]]:
        """Wrap a view so that it requires a signed-in user, and so that its errors are rendered as an error page."""

        async def answer(request: Request) -> Response:
            access = None
            try:
                visitor = visitor_of(request)
                token = request.cookies.get(COOKIE, "").removesuffix(FROM_LINK)
                access = visitor.access if visitor else await self._service.access_of(token)
                if access is None:
                    return to_sign_in(request, root_of(request) + login_path(path_and_query(request)))
                with reading(Reading.EXCERPTS):
                    return await show(self._site, request, access)
            except (RecoveryError, Problem) as error:
                return await self._error(request, error, access)

        return answer

    async def _error(self, request: Request, error: RecoveryError | Problem, access: Access | None = None) -> Response:
        problem = problem_of(error)
        is_outage = problem.status == 503 and request.method == "GET"
        response = await self._site.render(
            "error", request, access, problem.status, problem=problem, is_outage=is_outage
        )
        response.headers.update({"Refresh": "5"} if is_outage else {})
        return response

    async def login(self, request: Request) -> Response:
        """Show the sign-in form or, on POST, store its token in a cookie and redirect to the requested page."""
        if request.method == "GET":
            return await self._site.render(
                "login", request, None, is_wrong=False, wanted=safe_redirect_path(request.query_params.get("next"))
            )
        try:
            fields = await read_form(request)
            token = fields.get("token", "").strip()
            next_path = safe_redirect_path(fields.get("next"))
            is_valid = not is_cross_origin(request) and await self._service.access_of(token) is not None
        except (RecoveryError, Problem) as error:
            return await self._error(request, error)
        return (
            sign_in_response(request, token, next_path)
            if is_valid
            else await self._site.render("login", request, None, 403, is_wrong=True, wanted=next_path)
        )

    async def login_once(self, request: Request) -> Response:
        """Sign a user in as an operator through the single-use link that `recovery up` printed."""
        if request.method != "GET":  # A HEAD request from a link scanner must not use up the link.
            return Response(headers=HEADERS)
        valid_until, name = self._links.pop(request.path_params["code"], (0.0, ""))
        if time.monotonic() > valid_until:
            return await self._site.render("login", request, None, 403, is_wrong=True, wanted="/")
        create = self._service.queue.create_token
        token = await self._service.call(create, name, operates=True, answers=True, expires_in=SIGNED_IN_SECONDS)
        if access := await self._service.access_of(token):
            self._site.linked.add(access.token_id)
        return sign_in_response(request, token + FROM_LINK)

    async def logout(self, request: Request) -> Response:
        """Sign the user out by deleting the cookie that holds the token. Revoke the token of a sign-in link."""
        try:
            fields = await checked_form(request)
            if (cookie := request.cookies.get(COOKIE, "")).endswith(FROM_LINK):
                await self._service.revoke(cookie.removesuffix(FROM_LINK))
        except (RecoveryError, Problem) as error:
            return await self._error(request, error)
        response = redirect(request, login_path(fields.get("next")))
        response.delete_cookie(COOKIE, path=root_of(request) or "/")
        return response


def to_sign_in(request: Request, url: str) -> Response:
    """Redirect to a sign-in page. htmx must load it in full, instead of swapping it into the current page."""
    if "hx-request" in request.headers:
        return Response(headers=HEADERS | {"HX-Redirect": url})
    return RedirectResponse(url, 303, HEADERS)


def safe_redirect_path(path: str | None) -> str:
    """Return a redirect target unchanged if it is one of this service's pages. Otherwise return `/`."""
    return path if path and len(path) <= PATH_CHARACTERS_MAX and SAFE_REDIRECT_PATH.fullmatch(path) else "/"


def login_path(next_path: str | None) -> str:
    """Return a link to the sign-in page that takes the user to `next_path` afterwards."""
    path = safe_redirect_path(next_path)
    return "/login" if path == "/" else f"/login?{urlencode({'next': path})}"


def sign_in_response(request: Request, token: str, next_path: str = "/") -> Response:
    """Return a redirect that signs the user in by storing their token in an HttpOnly cookie.

    The cookie is SameSite=Lax, so browsers send it with links from other sites, but not with their form posts. GET
    requests must therefore never change anything.
    """
    response = redirect(request, next_path)
    is_secure = request.url.scheme == "https"
    response.set_cookie(
        COOKIE,
        token,
        max_age=int(SIGNED_IN_SECONDS),
        path=root_of(request) or "/",
        httponly=True,
        samesite="lax",
        secure=is_secure,
    )
    return response
