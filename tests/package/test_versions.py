"""The contract holds on the oldest and on the newest versions that the project supports."""

import tomllib

import pytest

from benchmarks.harness import conda
from benchmarks.harness.postgres import PROGRAMS_VARIABLE
from tests.package.environments import ROOT, new_environment, run
from tests.plugins.pg_server import URL_VARIABLE
from tests.plugins.seeds import SEEDS_VARIABLE

pytestmark = [pytest.mark.release(part="versions"), pytest.mark.timeout(2400), pytest.mark.long_module]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
CORE = (
    "tests/contract",
    "tests/repositories/costs/test_growth.py",
    "tests/migrations/test_released_databases.py",
    "tests/cli/test_database.py",
)
ALEMBIC = (
    "tests/migrations/autogenerate/test_autogenerate.py",
    "tests/migrations/autogenerate/test_alembic_internals.py",
    "tests/migrations/autogenerate/test_plugin.py",
    "tests/migrations/test_own_engines.py",
    "tests/migrations/test_upgrades_under_load.py",
)
COMMAND = ("tests/cli/test_help.py", "tests/cli/commands/test_send.py")
CLIENTS = (
    "tests/remote/test_connections.py",
    "tests/http/delivery/test_webhooks_out.py",
    "tests/integrations/test_outgoing_webhooks.py",
)
ASYNC_ENGINES = ("tests/repositories/callers/test_orm_sessions.py",)
OTHER_EXTRAS = (
    "tests/remote/test_models.py",
    "tests/http/test_views.py",
    "tests/http/test_dashboard.py",
    "tests/integrations/test_opentelemetry.py",
    "tests/cli/commands/test_functions.py",
)
# The oldest extras bring an old Starlette and Flask, whose test clients need an older httpx and Werkzeug.
HOST_SITES = ["fastapi", "flask-login", "flask-sqlalchemy", "flask-wtf", "httpx<0.27", "werkzeug<3"]
# The extra `mcp` needs a newer idna, so "oldest-extras" tests the oldest idna instead.
IDNA = [name for name in PROJECT["dependencies"] if name.startswith("idna")]
OLDEST = [name for name in (*PROJECT["dependencies"], *EXTRAS["postgres"]) if name not in IDNA]
AGENTS = ["pydantic-ai-slim[mcp]", "openai-agents"]
NEWEST = ("3.14", "18", "all,pydantic-ai", ["flask-sqlalchemy", "freezegun", "gevent", "sqlmodel", *AGENTS])
TESTS_OF_EXTRAS = {
    "postgres": "tests/contract/test_9_databases.py",
    "sqlite": "tests/repositories/callers/test_drivers.py",
    "metrics": "tests/cli/commands/test_functions.py",
    "otel": "tests/integrations/test_opentelemetry.py",
    "sentry": "tests/worker/execution/test_failure_hooks.py",
    "mcp": "tests/agents/test_agents.py",
    "acp": "tests/agents/test_acp.py",
    "codex": "tests/agents/test_codex_server.py",
    "http": "tests/http/test_views.py",
    "async": "tests/repositories/callers/test_async_repositories.py",
    "pydantic": "tests/remote/test_models.py",
    "encryption": "tests/privacy/test_encrypted_arguments.py",
    "pydantic-ai": "tests/worker/workflows/test_pydantic_ai.py",
    "bench": "tests/cli/commands/test_bench.py",
}
"""A module that uses each extra. The lock file would otherwise hide what a new release of its library breaks."""
# The order matters. xdist hands out the first tests in pairs, so two long ones in a row could share one process.
COMBINATIONS = {
    "oldest": ("3.11", "14", "postgres,sqlite,http,mcp,pydantic", OLDEST, (*CORE, *ALEMBIC, *COMMAND, *CLIENTS)),
    "oldest-extras": (
        "3.11",
        "14",
        "async,postgres,http,metrics,otel,pydantic",
        [name for extra in ("async", "http", "metrics", "otel", "pydantic") for name in EXTRAS[extra]]
        + HOST_SITES
        + IDNA,
        (*ASYNC_ENGINES, *OTHER_EXTRAS, "tests/integrations/test_outgoing_webhooks.py"),
    ),
    "newest": (*NEWEST, (*CORE, *ALEMBIC, *ASYNC_ENGINES, "tests/repositories/callers/test_engines.py")),
    # The oldest Typer comes with today's Click, unless an application holds that back too.
    **{
        f"typer-0.16-{click}": ("3.11", "14", "postgres", ["typer==0.16.0", click], ("tests/cli/test_help.py",))
        for click in ("click==8.1.8", "click==8.2.1")
    },
    "newest-worker": (*NEWEST, ["tests/worker", "tests/app/functions"]),
    "oldest-agents": (
        "3.11",
        "14",
        "postgres,acp,pydantic-ai",
        ["agent-client-protocol==1.1.0", "pydantic-ai-slim[mcp]==2.85.0", "openai-agents==0.30.0"],
        (TESTS_OF_EXTRAS["acp"], TESTS_OF_EXTRAS["pydantic-ai"]),
    ),
    "newest-extras": ("3.14", "18", ",".join(TESTS_OF_EXTRAS), NEWEST[3], TESTS_OF_EXTRAS.values()),
}
TOOLS = ("pytest", "pytest-timeout", "psutil", "hypothesis", "uv")
TOOLS += ("aiosqlite", "alembic-utils", "asyncpg", "flask", "greenlet", "opentelemetry-sdk", "psycopg2-binary")


def test_every_extra_has_a_test_with_its_newest_library():
    assert TESTS_OF_EXTRAS.keys() == EXTRAS.keys() - {"all"}


@pytest.mark.parametrize(
    ("python", "postgresql", "extras", "requirements", "suites"), COMBINATIONS.values(), ids=COMBINATIONS
)
def test_the_contract_holds(tmp_path, python, postgresql, extras, requirements, suites):
    """Python and PostgreSQL are conda-forge's. The libraries are at their lower bounds, or at their latest releases."""
    pins = [requirement.replace(">=", "==") for requirement in requirements]
    packages = ("--editable", f"{ROOT}[{extras}]", *TOOLS, *pins)
    programs = new_environment(tmp_path / "venv", conda.programs("python", python) / "python", *packages)
    server = {PROGRAMS_VARIABLE: str(conda.programs("postgresql", postgresql)), URL_VARIABLE: "", SEEDS_VARIABLE: "24"}
    options = ("-q", "--tb=short", "-p", "no:cacheprovider", "-m", "not release or release(part='repeats')")
    run(programs / "pytest", *options, *suites, cwd=ROOT, **server)
