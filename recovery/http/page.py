"""The page for people: what needs attention, what waits and runs, and the story of each task.

What agents wrote is hostile text: every value is escaped, and what is not printable is shown as its code.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final, TypeAlias
from urllib.parse import parse_qsl, quote, urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from recovery.errors import RecoveryError
from recovery.http.problems import NOT_FOUND, Problem, problem_of
from recovery.http.requests import read_body
from recovery.http.service import Service, actor, check_may_send, visible_part
from recovery.model.canonical import reply_id
from recovery.model.fields import TIME
from recovery.model.filters import CRITERIA, TaskFilter
from recovery.model.messages import Access, QueueStatus
from recovery.model.options import describe_options
from recovery.model.overview import Concern
from recovery.model.states import DEAD, HOP_LIMIT, PENDING, RETRYING, TASK_BAD_ENDS, TASK_ENDED, TASK_OPEN
from recovery.operations.attention import BAD_END_HOURS, pause_text
from recovery.operations.explain import ago
from recovery.operations.listing import children_by_parent

Show: TypeAlias = Callable[[Request, Access], Awaitable[Response]]
COOKIE: Final = "recovery"
SIGNED_IN_SECONDS: Final = 43_200.0
LINK_SECONDS: Final = 600.0
LISTED_MAX: Final = 50
CHAIN_MAX: Final = 1_000
FORM_BYTES_MAX: Final = 10_000
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src data:; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class Page:
    """The pages, for whoever has signed in with a token or with the link that `recovery up` prints."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._links: dict[str, tuple[float, str]] = {}
        self._templates = Environment(
            loader=PackageLoader("recovery.http"),
            autoescape=True,
            undefined=StrictUndefined,
            finalize=printable,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters |= {
            "ago": ago,
            "at": at,
            "pause": pause_text,
            "list_of": list_of,
            "options": describe_options,
        }

    def link(self, name: str) -> str:
        """Return a path that signs somebody in as an operator, once and within 10 minutes."""
        code = secrets.token_urlsafe(32)
        self._links[code] = time.monotonic() + LINK_SECONDS, name
        return f"/login/{code}"

    def routes(self) -> list[Route | Mount]:
        """Return the routes of all pages."""
        return [
            Route("/", self._for_people(self.overview)),
            Route("/tasks", self._for_people(self.list_tasks)),
            Route("/tasks/{task:path}", self._for_people(self.task), methods=["GET", "POST"]),
            Route("/queues", self._for_people(self.change_queue), methods=["POST"]),
            Route("/login", self.login, methods=["GET", "POST"]),
            Route("/login/{code}", self.login_once, methods=["GET"]),
            Route("/logout", self.logout, methods=["POST"]),
            Mount("/static", StaticFiles(directory=Path(__file__).with_name("static"))),
        ]

    def _for_people(self, show: Show) -> Callable[[Request], Awaitable[Response]]:
        """Show a page to who has signed in, and errors as a page."""

        async def answer(request: Request) -> Response:
            try:
                access = await self._service.access_of(request.cookies.get(COOKIE, ""))
                if access is None and "hx-request" in request.headers:  # Load all of it, not a part of this page.
                    return Response(headers=HEADERS | {"HX-Redirect": "/login"})
                if access is None:
                    return RedirectResponse("/login", 303, HEADERS)
                return await show(request, access)
            except (RecoveryError, Problem) as error:
                return self._error(request, error)

        return answer

    def _error(self, request: Request, error: RecoveryError | Problem) -> Response:
        problem = problem_of(error)
        return self._render("error", request, problem.status, problem=problem)

    def _render(self, name: str, request: Request, status: int = 200, **values: Any) -> Response:
        query = urlencode(request.query_params.multi_items())
        here = quote(request.scope["path"]) + (f"?{query}" if query else "")
        common = {"here": here, "form": form_token(request), "now": time.time(), "access": None}
        text = self._templates.get_template(f"{name}.html").render(common | values)
        return HTMLResponse(text, status, HEADERS)

    async def overview(self, request: Request, access: Access) -> Response:
        """Show what needs a person first, then what waits and runs."""
        call, queue = self._service.call, self._service.queue
        sender = None if access.operates else access.name
        current = await call(queue.overview, sender=sender)
        task_ids = [concern.task_ids for concern in current.attention]
        idle = {name for worker in current.workers for name in worker.queues} - {one.queue for one in current.queues}
        values: dict[str, Any] = {
            "attention": current.attention,
            "examples": await call(lambda: [list(filter(None, map(queue.task, ids))) for ids in task_ids]),
            "queues": [*current.queues, *(QueueStatus(name, 0, 0, 0, 0, None, None) for name in sorted(idle))],
            "workers": current.workers,
            "latest": await call(queue.tasks, sender=sender, limit=LISTED_MAX),
        }
        return self._render("overview", request, access=access, **values)

    async def list_tasks(self, request: Request, access: Access) -> Response:
        """List the tasks that somebody looks for."""
        wanted = {name: request.query_params.get(name) or None for name in CRITERIA}
        call, queue = self._service.call, self._service.queue
        after = request.query_params.get("after")
        last = await self._service.find_visible(after, access) if after else None
        criteria = TaskFilter.from_texts(wanted).arguments()
        may_see = access.operates or criteria.setdefault("sender", access.name) == access.name
        tasks = await call(queue.tasks, **criteria, limit=LISTED_MAX, after=last) if may_see else []
        queues = await call(queue.queues, with_ended=False) if access.operates and wanted["queue"] else []
        paused = next((one.paused for one in queues if one.queue == wanted["queue"]), None)
        has_more = len(tasks) == LISTED_MAX
        values: dict[str, Any] = {"tasks": tasks, "wanted": wanted, "paused": paused, "has_more": has_more}
        return self._render("tasks", request, access=access, criteria=CRITERIA, time_rule=TIME, **values)

    async def task(self, request: Request, access: Access) -> Response:
        """Tell the story of a task, or do what a button says."""
        call, queue = self._service.call, self._service.queue
        task = await self._service.find_visible(request.path_params["task"], access)
        if request.method == "POST":
            fields = await checked_form(request)
            task_id, by, why = task.task_id, actor(access), fields.get("why") or None
            if fields.get("do") == "retry":
                check_may_send(task, access)
                task_id = (await call(queue.retry, task_id, by, why)).task_id
            elif fields.get("do") == "cancel":
                await call(queue.cancel, task_id, by, why)
            elif fields.get("do") == "replay":
                await call(queue.replay, reply_id(task_id), by, why)
            return RedirectResponse(f"/tasks/{task_id}", 303, HEADERS)
        story = await call(queue.explain, task.task_id)
        chain = await call(queue.tasks, root=task.root or task.task_id, newest=False, limit=CHAIN_MAX)
        chain = [one for one in chain if visible_part(one, access)]
        can = {
            "cancel": task.state in TASK_OPEN,
            "retry": task.state in TASK_ENDED and task.state != "done" and task.retried_as is None,
            "replay": story.reply is not None and story.reply.state == DEAD,
        }
        if not (access.operates or task.sender == access.name):
            can = dict.fromkeys(can, False)
        can["retry"] &= access.operates or task.state != HOP_LIMIT
        children = children_by_parent(chain)
        tree: dict[str, Any] = {"children": children, "top": children.get(None, [])}
        texts: dict[str, Any] = {"payload": lines_of(task.payload), "result": lines_of(task.result)}
        return self._render("task", request, access=access, task=task, story=story, can=can, **tree, **texts)

    async def change_queue(self, request: Request, access: Access) -> Response:
        """Pause a queue, or let it go on."""
        if not access.operates:
            raise Problem(404, NOT_FOUND)
        fields, name = await checked_form(request), request.query_params.get("queue")
        if fields.get("do") == "pause":
            await self._service.call(self._service.queue.pause, name, access.name, fields.get("why") or None)
        elif fields.get("do") == "unpause":
            await self._service.call(self._service.queue.unpause, name, access.name)
        return RedirectResponse(f"/tasks?{urlencode({'queue': name})}", 303, HEADERS)

    async def login(self, request: Request) -> Response:
        """Ask for a token, and keep it in a cookie."""
        if request.method == "GET":
            return self._render("login", request, is_wrong=False)
        try:
            token = (await read_form(request)).get("token", "").strip()
            is_known = not from_elsewhere(request) and await self._service.access_of(token) is not None
        except (RecoveryError, Problem) as error:
            return self._error(request, error)
        return signed_in(request, token) if is_known else self._render("login", request, 403, is_wrong=True)

    async def login_once(self, request: Request) -> Response:
        """Sign in who has the link that `recovery up` has printed."""
        if request.method != "GET":  # Something that only looks at links must not use it up.
            return Response(headers=HEADERS)
        valid_until, name = self._links.pop(request.path_params["code"], (0.0, ""))
        if time.monotonic() > valid_until:
            return self._render("login", request, 403, is_wrong=True)
        create = self._service.queue.create_token
        return signed_in(request, await self._service.call(create, name, operates=True, expires_in=SIGNED_IN_SECONDS))

    async def logout(self, request: Request) -> Response:
        """Forget the token in this browser."""
        await checked_form(request)
        response = RedirectResponse("/login", 303, HEADERS)
        response.delete_cookie(COOKIE)
        return response


def list_of(concern: Concern) -> str | None:
    """Return the address of the list with the tasks of a concern. Replies have none."""
    if concern.kind in TASK_BAD_ENDS:
        return f"/tasks?state={concern.kind}&ended_since={BAD_END_HOURS}h"
    if concern.queue is not None:
        return f"/tasks?{urlencode({'queue': concern.queue, 'state': PENDING})}"
    return f"/tasks?state={RETRYING}" if concern.kind == RETRYING else None


def signed_in(request: Request, token: str) -> Response:
    """Keep a token in the browser, where no script can read it and no other site can use it."""
    response = RedirectResponse("/", 303, HEADERS)
    is_secure = request.url.scheme == "https"
    response.set_cookie(
        COOKIE, token, max_age=int(SIGNED_IN_SECONDS), httponly=True, samesite="strict", secure=is_secure
    )
    return response


def form_token(request: Request) -> str:
    """Return what a form must contain: another site cannot know it."""
    return hashlib.sha256(f"form {request.cookies.get(COOKIE, '')}".encode()).hexdigest()


def from_elsewhere(request: Request) -> bool:
    """Whether the browser says that another site sends this."""
    return request.headers.get("sec-fetch-site", "same-origin") not in ("same-origin", "none")


async def read_form(request: Request) -> dict[str, str]:
    """Return the fields of a form."""
    return dict(parse_qsl((await read_body(request, FORM_BYTES_MAX)).decode(errors="replace")))


async def checked_form(request: Request) -> dict[str, str]:
    """Return the fields of a form of this page."""
    fields = await read_form(request)
    if from_elsewhere(request) or not hmac.compare_digest(
        fields.get("form", "").encode(), form_token(request).encode()
    ):
        raise Problem(403, "This form is not from this page, or you have signed in anew. Load the page again.")
    return fields


def printable(value: object) -> object:
    """Return a text without characters that move or hide others: these are shown as codes."""
    if not isinstance(value, str) or hasattr(value, "__html__") or value.isprintable():
        return value
    return "".join(one if one.isprintable() or one in "\n\t" else ascii(one)[1:-1] for one in value)


def lines_of(value: Any) -> list[str]:
    """Return JSON as lines."""
    return json.dumps(value, ensure_ascii=False, indent=2).split("\n")


def at(seconds: float) -> str:
    """Return a time of the service's time zone."""
    is_today = time.localtime(seconds)[:3] == time.localtime()[:3]
    return time.strftime("%H:%M:%S" if is_today else "%Y-%m-%d %H:%M", time.localtime(seconds))
