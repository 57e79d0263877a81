"""The description of the service (OpenAPI 3.1). `docs/http.md` is made from it."""

from __future__ import annotations

from dataclasses import is_dataclass
from types import UnionType
from typing import Any, Final, get_args, get_origin, get_type_hints

from recovery.compat.fields import current_fields
from recovery.http.requests import WAIT_SECONDS_MAX
from recovery.model import options
from recovery.model.exchange import Action, Exchanged
from recovery.model.fields import TEXT_KEY
from recovery.model.filters import CRITERIA
from recovery.model.messages import Access, Claim, QueueStatus, Task
from recovery.model.states import TASK_STATES
from recovery.model.validation import BATCH_MAX
from recovery.operations.explain import Explanation
from recovery.operations.listing import PAGE_MAX

TYPES: Final = {str: "string", int: "integer", float: "number", bool: "boolean", type(None): "null"}
TEXT: Final = {"type": "string"}
KEY: Final = TEXT_KEY.schema
"""The name of something, or its id."""
NUMBER: Final = {"type": "number"}
BOOLEAN: Final = {"type": "boolean"}
INTEGER: Final = {"type": "integer"}
PAYLOAD: Final = {"type": "object", "description": "What the worker gets."}
OPTIONS: Final[dict[str, dict[str, Any]]] = {
    **{name: spec.rule.schema | {"description": spec.description} for name, spec in options.OPTIONS.items()},
    "reply_to": {"type": ["string", "null"], "description": "null: nobody gets a reply, and you ask for the result."},
}
PROBLEMS: Final = {
    "400": "The body is not JSON.",
    "401": "The token is missing, unknown, revoked or expired.",
    "403": "The token does not name this queue.",
    "404": "There is no such task, or the token may not see it.",
    "409": "Other content is stored under this id, the task is in another state, or the claim is not valid any more.",
    "413": "The body is too large.",
    "422": "A field breaks a rule.",
    "503": "The database does not answer, or the outcome is unknown. Send the same request again.",
}
MEANINGS: Final = {
    "task": "The id.",
    "reason": "Why it was not done.",
    "last_error": "What went wrong in the last attempt.",
    "deadline": "When it expires.",
    "available_at": "When it can be claimed.",
    "owner": "Who has claimed it last.",
    "fence": "The number of the claim. Each later claim has a higher one.",
    "lease_until": "When the claim ends, unless it is renewed.",
    "attempt": "The number of this attempt, from 1.",
    "hops": "How many agents it came through.",
    "checkpoint": "What earlier attempts have stored.",
    "retry_of": "The task that it retries.",
    "retried_as": "The task that retries it.",
    "parent": "The task from which it was sent.",
    "root": "The first task of its chain.",
    "waiting": "Tasks that can be claimed now.",
    "later": "Tasks that can only be claimed later.",
    "oldest_at": "When the oldest waiting task became claimable.",
    "paused": "Who has paused it, and why.",
    "next": "What happens next.",
}
"""Of fields whose name does not say it."""
LIMIT: Final = "By default, 100. A page has fewer if the tasks are large. The last one is empty."
USED: Final = {"task_id": KEY, "owner": KEY, "fence": {"type": "integer"}}
STATE: Final = {"state": {"enum": list(TASK_STATES)}}
DELAY: Final = {
    "delay": {"type": ["number", "null"], "minimum": 0, "description": "Seconds until it is claimable again."}
}
USES: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    "renew": ("Start a new lease.", {}),
    "resume": ("Renew a claim whose lease has ended, unless another worker has the task.", {}),
    "checkpoint": ("Store something for later attempts.", {"data": {"description": "Up to 64 KiB."}}),
    "finish": (
        "End the task as done. It may be repeated.",
        {
            "result": {},
            "then": {
                "type": "array",
                "items": {"$ref": "#/components/schemas/Following"},
                "description": "Messages that follow from the task. They are stored together with the result.",
            },
        },
    ),
    "fail": (
        "End a failed attempt.",
        {"reason": TEXT, "retryable": BOOLEAN | {"description": "false: another attempt would fail, too."}} | DELAY,
    ),
    "release": (
        "Give the task back. The attempt does not count.",
        {"began": BOOLEAN | {"description": "false: the work has never begun."}} | DELAY,
    ),
}


def schema_of(kind: Any) -> dict[str, Any]:
    """Describe a type of Python as it stands in JSON."""
    if is_dataclass(kind):
        hints = get_type_hints(kind)
        return fields({name: schema_of(hints[name]) | meaning(name) for name in current_fields(kind)})
    if get_origin(kind) is UnionType:
        schemas = [schema_of(each) for each in get_args(kind)]
        is_simple = all(schema.keys() == {"type"} for schema in schemas)
        return {"type": [schema["type"] for schema in schemas]} if is_simple else {"anyOf": schemas}
    if get_origin(kind) is tuple:
        return {"type": "array", "items": schema_of(get_args(kind)[0])}
    return {} if kind is Any else {"type": TYPES[kind]}


def meaning(name: str) -> dict[str, str]:
    """Say what a field means."""
    return {"description": MEANINGS[name]} if name in MEANINGS else {}


def fields(properties: dict[str, Any], optional: dict[str, Any] | None = None) -> dict[str, Any]:
    """Describe an object."""
    return {"type": "object", "required": list(properties), "properties": properties | (optional or {})}


def schemas() -> dict[str, Any]:
    """Describe everything that has a name."""
    task = schema_of(Task)["properties"]
    del task["task_id"]
    message_id = KEY | {"description": "Your own id. The same message again under it creates no second task."}
    must = {"to": KEY | {"description": "The queue."}, "payload": PAYLOAD}
    sent = {
        "message_id": message_id,
        "hops": {"type": "integer", "minimum": 0} | meaning("hops"),
        "parent": ref("UsedClaim") | {"description": "The claim on the task from which it is sent. Not in a list."},
    }
    example = {"to": "default", "message_id": "order-1", "payload": {"numbers": [2, 3]}}
    explanation = schema_of(Explanation)["properties"] | {"task": ref("Task")}
    settings = {
        "lease_seconds": NUMBER,
        "json_bytes_max": {"type": "integer"},
        "request_bytes_max": {"type": "integer"},
        "protocol": INTEGER,
    }
    return {
        "Message": fields(must, sent | OPTIONS) | {"additionalProperties": False, "example": example},
        "Following": fields(must, OPTIONS) | {"additionalProperties": False},
        "Stored": fields({"task": TEXT | {"description": "The id of its task."}, "duplicate": BOOLEAN}),
        "Task": fields({"task": TEXT | meaning("task")} | task),
        "Explanation": fields(explanation),
        "Claim": schema_of(Claim),
        "UsedClaim": fields(USED),
        **exchange_schemas(),
        "Queue": schema_of(QueueStatus),
        "Token": fields(schema_of(Access)["properties"] | settings),
        "Problem": fields(
            {"status": {"type": "integer"}, "detail": TEXT | {"description": "What is wrong, and what to do."}},
            {
                "field": TEXT,
                "limit": {"description": "The limit that the field breaks."},
                "error": TEXT | {"description": "The error of the contract, such as Fenced or PayloadCollision."},
                "identity": TEXT | {"description": "The message id that is taken."},
            },
        ),
    }


def exchange_schemas() -> dict[str, Any]:
    """Describe what a worker with many slots sends and gets."""
    names = {"type": "array", "items": KEY}
    options = {name: schema for action in Action for name, schema in USES[action][1].items()}
    options["isolate"] = BOOLEAN | {"description": "true: its process has died, so it must run alone next time."}
    exchange = {
        "worker": KEY,
        "updates": list_of("Update"),
        "demands": list_of("Demand"),
        "isolated_from": names | {"description": "Where to look for a task that must run alone."},
        "is_idle": BOOLEAN | {"description": "true: claim such a task, in place of the demands."},
    }
    return {
        "Update": fields({"claim": ref("UsedClaim"), "action": {"enum": list(map(str, Action))}}, options),
        "Demand": fields({"queues": names | {"minItems": 1}, "limit": INTEGER | {"minimum": 1, "maximum": BATCH_MAX}}),
        "Exchange": fields({}, exchange),
        "Exchanged": fields(schema_of(Exchanged)["properties"] | {"claims": list_of("Claim")}),
        "Pause": fields({"queue": KEY}, {"reason": TEXT, "until": {"type": ["number", "null"]}}),
    }


def ref(name: str) -> dict[str, Any]:
    """Name a schema."""
    return {"$ref": f"#/components/schemas/{name}"}


def list_of(name: str) -> dict[str, Any]:
    """Describe a list of what has a name."""
    return {"type": "array", "items": ref(name)}


def operation(
    summary: str, answers: dict[str, Any], body: Any = None, parameters: tuple[dict[str, Any], ...] = ()
) -> dict[str, Any]:
    """Describe what one route does."""
    responses = {status: {"description": text} | content(schema) for status, (text, schema) in answers.items()}
    responses["default"] = {"$ref": "#/components/responses/Problem"}
    described: dict[str, Any] = {"summary": summary, "responses": responses, "parameters": list(parameters)}
    return described | ({"requestBody": {"required": bool(body.get("required", True))} | content(body)} if body else {})


def content(schema: Any, kind: str = "application/json") -> dict[str, Any]:
    """Describe a body."""
    return {} if schema is None else {"content": {kind: {"schema": schema}}}


def one_or_list(schema: Any) -> dict[str, Any]:
    """Describe one, or a list."""
    return {"oneOf": [schema, {"type": "array", "items": schema, "minItems": 1, "maxItems": BATCH_MAX}]}


def parameter(name: str, text: str = "", schema: Any = KEY, place: str = "query") -> dict[str, Any]:
    """Describe a part of the path, or a parameter of the query."""
    described = {"name": name, "in": place, "schema": schema} | ({"description": text} if text else {})
    return described | ({"required": True} if place == "path" else {})


def paths() -> dict[str, Any]:
    """Describe the routes."""
    why = fields({}, {"why": TEXT | {"description": "It is recorded."}})
    task = parameter("task", "The id, its first 8 or more characters, or your message id.", place="path")
    worker = parameter("worker", "The name that it uses for its claims.", place="path")
    queue = parameter("queue", place="path")
    also = parameter("also", "Another queue. It can be repeated: the task that comes first in all of them is claimed.")
    wait_schema = NUMBER | {"minimum": 0, "maximum": WAIT_SECONDS_MAX}
    wait = parameter("wait", "For how many seconds to wait, if there is nothing yet.", wait_schema)
    filters = (
        *(parameter(name, spec.description, spec.rule.schema) for name, spec in CRITERIA.items()),
        parameter("newest", "false: the oldest first.", BOOLEAN),
        parameter("limit", LIMIT, {"type": "integer", "minimum": 1, "maximum": PAGE_MAX}),
        parameter("after", "The last task of the page before."),
    )
    stored, sent, tasks = ref("Stored"), one_or_list(ref("Stored")), list_of("Task")
    described = {
        "/tasks": {
            "post": operation(
                "Send a message, or a list that is stored whole or not at all.",
                {"202": ("It is stored.", sent), "200": ("It was stored before.", sent)},
                one_or_list(ref("Message")),
            ),
            "get": operation(
                "List the tasks that you have sent. An operator sees those of all.",
                {"200": ("A page.", tasks)},
                None,
                filters,
            ),
        },
        "/tasks/{task}": {
            "get": operation(
                "Return a task. With `wait`, return it when it has ended, or its retry.",
                {"200": ("The task.", ref("Task"))},
                None,
                (task, wait),
            )
        },
        "/explanations/{task}": {
            "get": operation(
                "Tell what has happened to a task, and what happens next.",
                {"200": ("What has happened.", ref("Explanation"))},
                None,
                (task,),
            )
        },
        "/tasks/{task}/cancel": {
            "post": operation(
                "Cancel a task.",
                {"200": ("Whether it was open.", fields({"task": TEXT, "cancelled": BOOLEAN}))},
                why,
                (task,),
            )
        },
        "/tasks/{task}/retry": {
            "post": operation(
                "Run a task again that has failed, was cancelled or has expired.",
                {"202": ("A new task.", stored), "200": ("It is open already.", stored)},
                fields({}, why["properties"] | {"expires_in": OPTIONS["expires_in"]}),
                (task,),
            )
        },
        "/queues": {
            "get": operation(
                "Count the tasks of the queues on which you work.",
                {"200": ("The queues.", list_of("Queue"))},
                None,
                (parameter("ended", "true: count those that have ended, too, which can take a second.", BOOLEAN),),
            )
        },
        "/queues/{queue}/claim": {
            "post": operation(
                "Claim a task. Renew the claim before its lease ends, and end the task with it.",
                {"200": ("A claim.", ref("Claim")), "204": ("There is no task.", None)},
                fields({}, {"worker": KEY | {"description": "The name of this worker."}}),
                (queue, also, wait),
            )
        },
        "/queues/{queue}/claimable": {
            "get": operation(
                "Find out whether a task can be claimed, or wait until one can. Nothing is claimed.",
                {"200": ("The queues that have such a task.", {"type": "array", "items": KEY})},
                None,
                (queue, also, wait),
            )
        },
        "/exchanges": {
            "post": operation(
                "Renew claims, end attempts and claim tasks, in one transaction.",
                {"200": ("The state of each task, or `lost`, or `locked`: send that update again.", ref("Exchanged"))},
                exchange_schemas()["Exchange"],
            )
        },
        "/workers/{worker}": {
            "put": operation(
                "Say once a minute that a worker is alive, while it has a long task.",
                {"204": ("It is noted.", None)},
                fields({"queues": {"type": "array", "items": KEY, "minItems": 1}}, {"pauses": list_of("Pause")}),
                (worker,),
            ),
            "delete": operation("Say that a worker has ended.", {"204": ("It is noted.", None)}, None, (worker,)),
        },
        "/token": {
            "get": operation(
                "Return what your token allows, and the settings for workers.", {"200": ("The token.", ref("Token"))}
            )
        },
    }
    for verb, (summary, more) in USES.items():
        answer = fields(USED | {"lease_until": NUMBER}) if verb in ("renew", "resume") else fields(STATE)
        body = fields({"claim": ref("UsedClaim") | {"description": "The object that `claim` has returned."}}, more)
        described[f"/claims/{verb}"] = {"post": operation(summary, {"200": ("It is stored.", answer)}, body)}
    return {f"/v1{path}": methods for path, methods in described.items()}


def document() -> dict[str, Any]:
    """Return the whole description."""
    statuses = "\n".join(f"- {status}: {text}" for status, text in PROBLEMS.items())
    problem = {"description": statuses} | content(ref("Problem"), "application/problem+json")
    return {
        "openapi": "3.1.0",
        "info": {"title": "recovery", "version": "1", "description": "Messages, tasks and replies between agents."},
        "paths": paths(),
        "components": {
            "schemas": schemas(),
            "responses": {"Problem": problem},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{"token": []}],
    }
