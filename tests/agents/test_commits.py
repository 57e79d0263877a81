"""A check judges a commit, and work that no commit holds is kept (15.16 and 15.18 to 15.24)."""

import os
import random
import shutil
import subprocess
import sys
import threading
import time
import venv
from functools import partial
from pathlib import Path

import pytest

from recovery import Misconfigured, Queue
from recovery.agents.coding import pipelines
from recovery.agents.coding.agent import AgentHandler
from recovery.agents.programs.runs import runs_folder
from recovery.worker import Worker
from tests.plugins.agents import git
from tests.plugins.commands import on_sqlite, wait_for

pytestmark = pytest.mark.long_module
in_release = partial(pytest.param, marks=pytest.mark.release(part="agents"))
CLAUDE = """#!/bin/sh
cat > "$HOME/prompt"; echo "$5" >> "$HOME/flags"; pwd > "$HOME/place"
. "$HOME/turn" >&2
echo '{"type": "result", "subtype": "success", "result": "Done."}'
"""
GIT_CONFIG = '[user]\nname = me\nemail = me@example.org\n[protocol "file"]\nallow = always\n'
WITH_SUBMODULE = "git submodule update -q --init"


class Shop:
    """A repository with a submodule, and a stand-in agent that runs a given script in it."""

    def __init__(self, home, queue):
        self.home = home
        self.queue = queue
        self.folder = home / "shop"
        for name in ("library", "shop"):
            git(home, "init", "-q", name)
            (home / name / "README").write_text("first\n")
            (home / name / ".gitignore").write_text("lib/\nbuild/\nnode_modules/\n.venv/\n*.env\n__pycache__/\n")
        self.commit(home / "library")
        git(self.folder, "submodule", "add", "-q", str(home / "library"), "library")
        self.commit(self.folder)

    def commit(self, folder):
        git(folder, "add", "--all")
        git(folder, "commit", "-qm", "By hand")

    def send(self, **options):
        return self.queue.send("default", {"prompt": "Work."}, **options).task_id

    def work(self, script=None, arguments=(), **options):
        """Make one attempt, without waiting for a backoff."""
        if script is not None:
            (self.home / "turn").write_text(script)
        if "folder" not in options:
            options["repository"] = str(self.folder)
        with self.queue.engine.begin() as connection:
            connection.exec_driver_sql("UPDATE tasks SET available_at = 1 WHERE state = 'pending'")
        Worker(self.queue, AgentHandler(self.queue, "claude", arguments, **options)).run(once=True)

    def task(self, script, **options):
        task_id = self.send()
        self.work(script, **options)
        return self.queue.task(task_id)

    def read(self, name):
        return (self.home / name).read_text().strip()


@pytest.fixture
def repo(tmp_path, monkeypatch, database_url):
    (tmp_path / "claude").write_text(CLAUDE)
    (tmp_path / "claude").chmod(0o700)
    (tmp_path / ".gitconfig").write_text(GIT_CONFIG)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    with Queue.open(database_url, principal="me") as queue:
        yield Shop(tmp_path, queue)


@pytest.mark.release(part="agents")
@pytest.mark.parametrize("package", ["app", "vendor"])
def test_15_18_a_check_does_not_see_an_ignored_source_file(repo, package):
    file = f"{package}/lib/money.py"
    task = repo.task(f"mkdir -p {package}/lib; touch {package}/cart.py {file}", check=f"test -e {file}")
    assert "the check has failed" in task.last_error
    assert Path(repo.read("place"), file).exists()
    repo.work("", check="true")
    assert f'"not_in_the_checked_commit": ["{package}/lib"]' in repo.read("prompt")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_copied_dependencies_are_not_newer_than_the_sources(repo):
    script = "mkdir node_modules; touch -t 202001010000 node_modules"
    assert repo.task(script, check="test README -nt node_modules").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_shallow_repository_can_be_checked(repo):
    git(repo.folder, "commit", "-q", "--allow-empty", "-m", "Second")
    git(repo.home, "clone", "-q", "--depth=1", f"file://{repo.folder}", "shallow")
    repo.folder = repo.home / "shallow"
    assert repo.task("touch cart", check="git log && git diff --check origin/HEAD...HEAD").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_check_has_the_branches_and_remotes_of_the_repository(repo):
    git(repo.folder, "remote", "add", "origin", str(repo.home / "library"))
    git(repo.folder, "fetch", "-q", "origin", "HEAD:refs/remotes/origin/trunk")
    git(repo.folder, "branch", "stable")
    check = "git rev-parse stable origin/trunk && git remote get-url origin | grep library"
    assert repo.task("", check=check).state == "done"


@pytest.mark.release(part="agents")
def test_15_18_a_check_gets_dependencies_and_submodules_and_changes_nothing(repo):
    script = f"""{WITH_SUBMODULE}
        mkdir -p web/node_modules library/node_modules lib/vendor web/ui; touch web/ui/index.js test.env lib/other
        echo kept | tee web/node_modules/a library/node_modules/b lib/vendor/c; ln -s "$PWD/web/ui" web/node_modules/ui
    """
    check = f"""test -z "$(git status --porcelain)"
        cat web/node_modules/a library/node_modules/b lib/vendor/c library/README test.env
        test ! -e lib/other
        {WITH_SUBMODULE}
        echo changed | tee web/node_modules/a web/node_modules/ui/index.js library/README README
        git -C library commit -qam Litter && git commit -qam Litter"""
    result = repo.task(script, check=check, check_copy=["*.env", "lib/vendor"]).result
    assert result["changed_files"] == ["web/ui/index.js"]
    assert result["uncommitted"] == ["lib/other", "lib/vendor/c", "test.env"]
    kept = Path(result["kept_worktree"])
    assert (kept / "web/node_modules/a").read_text() == "kept\n"
    assert git(kept, "status", "--porcelain") == ""
    assert "Litter" not in git(repo.folder, "log", "--all")
    assert len(git(repo.folder, "worktree", "list").splitlines()) == 2
    assert not list(repo.home.glob("data/recovery/worktrees/c-*"))


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_agents_virtual_environment_imports_from_the_checkout(repo, caplog):
    script = f"""mkdir -p src/cart/lib; touch src/cart/__init__.py src/cart/lib/money.py
        {sys.executable} -m venv --without-pip .venv
        echo "$PWD/src" > "$(echo .venv/lib/python*/site-packages)/cart.pth"
        printf '#!%s\\nimport cart\\nimport cart.lib.money\\n' "$PWD/.venv/bin/python" > .venv/bin/tests
        chmod +x .venv/bin/tests
    """
    task = repo.task(script, check=".venv/bin/tests")
    assert "No module named 'cart.lib'" in task.last_error
    assert "Warning" not in caplog.text


def install_cart(repo, module="cart.py"):
    """Commit a Python project, and install it as `pip install -e .` would. Return the `python` and its `.pth` file."""
    (repo.folder / "src" / module).parent.mkdir(parents=True)
    (repo.folder / "src" / module).write_text("TOTAL = 5\n")
    repo.commit(repo.folder)
    venv.create(repo.home / "environment", symlinks=True)
    (packages,) = repo.home.glob("environment/lib/python*/site-packages")
    (packages / "cart.pth").write_text(str(repo.folder / "src"))
    return repo.home / "environment/bin/python", packages / "cart.pth"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "command"),
    [
        ("cart.py", "{python} -c 'import cart'"),
        in_release("cart.py", "{python} -c 'import cart; assert cart.TOTAL == 6'"),
        in_release("cart.py", "{python} -m cart"),
        in_release("cart/__init__.py", "cd ~; env {python} -c 'import cart'"),
        in_release("cart/till.py", "mkdir cart; touch cart/a.py; {python} -c 'import cart.a, cart.till'"),
        in_release("cart.py", "PYTHONPATH=tests {python} -c 'import cart'"),
    ],
)
def test_15_22_a_check_of_the_users_own_checkout_pauses_the_queue_and_only_it_is_repeated(repo, module, command):
    python, _ = install_cart(repo, module)
    task_id = repo.send(max_attempts=1)
    repo.work(f"echo 'TOTAL = 6' > src/{module}", check=command.format(python=python))
    task = repo.queue.task(task_id)
    assert (task.state, task.attempts) == ("pending", 0)
    assert f"imported {repo.folder}/src/{module} instead of the commit" in task.last_error
    name = module.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    repo.work(check=f"PYTHONPATH=src {python} -c 'import {name}; assert {name}.TOTAL == 6'")
    assert (repo.queue.task(task_id).state, repo.read("flags")) == ("done", "--session-id")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_imports_are_seen_in_a_project_that_mentions_pythonpath(repo, monkeypatch):
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    python, _ = install_cart(repo)
    task = repo.task("echo 'ENV PYTHONPATH=/app' > Dockerfile", check=f"{python} -c 'import cart'")
    assert (task.state, task.attempts) == ("pending", 0)
    assert "instead of the commit" in task.last_error


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("script", ['echo "$PWD/src" > {link}', "rm src/cart.py"])
def test_15_22_an_import_that_the_agent_has_misdirected_fails_the_attempt(repo, script):
    python, link = install_cart(repo)
    task = repo.task(script.format(link=link), check=f"{python} -c 'import cart'")
    assert (task.state, task.attempts) == ("pending", 1)
    assert "the check has tested other code" in task.last_error
    repo.work("", check="true")
    assert "src/cart.py instead of the commit" in repo.read("prompt")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_an_import_from_the_worktree_of_another_task_costs_no_attempt(repo):
    python, link = install_cart(repo)
    kept = repo.task(f'touch my.env; echo "$PWD/src" > {link}').result["kept_worktree"]
    task = repo.task("", check=f"{python} -c 'import cart'")
    assert (task.state, task.attempts) == ("pending", 0)
    assert f"imported {kept}/src/cart.py" in task.last_error


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("origin", ["shop", "library"])
def test_15_22_an_earlier_installation_from_any_folder_pauses_the_queue(repo, origin):
    python, link = install_cart(repo)
    link.rename(link.with_suffix(".py")).write_text("TOTAL = 5\n")
    (record := link.with_name("cart-1.dist-info")).mkdir()
    (record / "RECORD").write_text("cart.py,,\n")
    (record / "direct_url.json").write_text(f'{{"dir_info": {{}}, "url": "{(repo.home / origin).as_uri()}"}}')
    task = repo.task("echo broken > src/cart.py", check=f"{python} -c 'import cart'")
    assert (task.state, task.attempts, "cart.py instead of the commit" in task.last_error) == ("pending", 0, True)
    repo.work(check=f"cp README {link.with_suffix('.py')} && {python} -c 'import cart'")
    assert "the check has failed" in repo.queue.task(task.task_id).last_error


def install_release(link, module, package):
    """Replace an editable installation by a package from an index."""
    link.unlink()
    (link.parent / module).parent.mkdir(parents=True, exist_ok=True)
    (link.parent / module).write_text("TOTAL = 5\n")
    (record := link.with_name(f"{package}-1.dist-info")).mkdir()
    (record / "RECORD").write_text(f"{module},,\n")
    (record / "METADATA").write_text(f"Name: {package}\n")


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("prefix", ["", "PYTHONPATH=tests"])
@pytest.mark.parametrize(("module", "name"), [("cart.py", "cart"), ("firm/cart/__init__.py", "firm.cart")])
def test_15_22_a_check_of_an_installed_release_pauses_the_queue(repo, module, name, prefix):
    (repo.folder / "pyproject.toml").write_text('[project]\nname = "Shop.Cart"\n')
    python, link = install_cart(repo, module)
    install_release(link, module, "shop_cart")
    task = repo.task(f"echo 'TOTAL = 6' > src/{module}", check=f"{prefix} {python} -c 'import {name}'")
    assert (task.state, task.attempts) == ("pending", 0)
    assert f"imported {link.parent / module} instead of the commit. Set PYTHONPATH" in task.last_error
    repo.work(check=f"PYTHONPATH=$PWD/src {python} -c 'import {name}; assert {name}.TOTAL == 6'")
    assert (repo.queue.task(task.task_id).state, repo.read("flags")) == ("done", "--session-id")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_a_library_may_share_a_modules_name_once_the_project_declares_its_own(repo):
    python, link = install_cart(repo)
    install_release(link, "cart.py", "cart")
    check = f"{python} -c 'import cart'"
    task = repo.task("", check=check)
    assert "[project] name in the pyproject.toml of their own checkout" in task.last_error
    (repo.folder / "pyproject.toml").write_text('[project]\nname = "shop"\n')
    repo.work(check=check)
    assert repo.queue.task(task.task_id).state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_an_installed_copy_of_a_module_that_the_task_has_deleted_fails_the_attempt(repo):
    python, link = install_cart(repo)
    install_release(link, "cart.py", "cart")
    task = repo.task("rm src/cart.py", check=f"{python} -c 'import cart'")
    assert (task.attempts, "the check has tested other code" in task.last_error) == (1, True)


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("name", "state"), [("cart-core", "pending"), ("shop", "done")])
@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("pyproject.toml", '[tool.poetry]\nversion = "1"\nname = "NAME"\n[[tool.poetry.source]]\nname = "cart"\n'),
        ("setup.cfg", "[metadata]\nname = NAME\n"),
        ("setup.py", 'setup(\n    ext_modules=[Extension(name="cart")],\n    name="NAME",\n)\n'),
    ],
    ids=["poetry", "cfg", "py"],
)
def test_15_22_the_declared_name_decides_even_outside_a_sparse_checkout(repo, file, text, name, state):
    (repo.folder / "src").mkdir()
    (repo.folder / "src" / file).write_text(text.replace("NAME", name))
    python, link = install_cart(repo, "core/cart/__init__.py")
    install_release(link, "cart/__init__.py", "cart_core")
    git(repo.folder, "sparse-checkout", "set", "web")
    assert repo.task("", check=f"{python} -c 'import cart'").state == state


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("files", "imports"),
    [
        ("src/redis.py", "src.redis, redis"),
        ("src/redis.py src/__init__.py", "redis"),
        ("clients/redis/__init__.py", "redis"),
        ("test_cart.py", "sys; sys.path.insert(0, sys.argv[1]); import test_cart"),
    ],
)
def test_15_22_a_wrapped_library_and_a_protected_test_are_no_copies(repo, files, imports):
    python, link = install_cart(repo)
    install_release(link, "redis.py", "redis")
    (repo.home / "test_cart.py").touch()
    script = f"mkdir -p clients/redis; touch {files}"
    task = repo.task(script, check=f"{python} -c 'import {imports}' {repo.home}")
    assert task.state == "done", task.last_error


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("layout", ["another clone", "computed name", "stray init"])
def test_15_22_a_copy_is_known_whatever_the_layout(repo, layout):
    if layout == "computed name":
        (repo.folder / "setup.py").write_text("setup(name=NAME)\n")
    else:
        (repo.folder / "pyproject.toml").write_text('[project]\nname = "acme-cart"\n')
    python, link = install_cart(repo)
    if layout == "another clone":
        git(repo.home, "clone", "-q", "shop", "mine")
        link.write_text(str(repo.home / "mine/src"))
    else:
        install_release(link, "cart.py", "acme_cart")
    script = "touch src/__init__.py" if layout == "stray init" else ""
    task = repo.task(script, check=f"{python} -c 'import cart, src.cart'")
    assert (task.state, "cart.py instead of the commit" in task.last_error) == ("pending", True)


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_the_finder_of_an_editable_installation_is_no_copy(repo):
    (repo.folder / "pyproject.toml").write_text('[project]\nname = "cart"\n')
    python, link = install_cart(repo)
    install_release(link, "__editable___cart_finder.py", "cart")
    url = f'{{"dir_info": {{"editable": true}}, "url": "{repo.folder.as_uri()}"}}'
    link.with_name("cart-1.dist-info").joinpath("direct_url.json").write_text(url)
    task = repo.task("", check=f"cd src && {python} -c 'import __editable___cart_finder, cart'")
    assert task.state == "done", task.last_error


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_check_gets_the_users_submodule_at_the_revision_of_the_commit(repo):
    (repo.folder / "library/README").write_text("later\n")
    repo.commit(repo.folder / "library")
    assert repo.task("", check="grep first library/README").state == "done"
    (repo.home / "library/NEWS").write_text("new\n")
    repo.commit(repo.home / "library")
    revision = git(repo.home / "library", "rev-parse", "HEAD").strip()
    git(repo.folder, "update-index", "--cacheinfo", f"160000,{revision},library")
    git(repo.folder, "commit", "-qm", "Pulled")
    task = repo.task("", check="test -e library/NEWS")
    assert (task.state, task.attempts, "Run `git fetch` there" in task.last_error) == ("pending", 0, True)
    git(repo.folder / "library", "fetch", "-q")
    repo.work(check="test -e library/NEWS")
    assert repo.queue.task(task.task_id).state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_partial_clone_without_its_remote_pauses_the_queue(repo):
    (repo.folder / "assets").mkdir()
    (repo.folder / "assets/video").write_text("large\n")
    repo.commit(repo.folder)
    git(repo.folder, "config", "uploadpack.allowFilter", "true")
    git(repo.home, "clone", "-q", "--filter=blob:none", "--sparse", f"file://{repo.folder}", "partial")
    remote = repo.folder.rename(repo.home / "away")
    repo.folder = repo.home / "partial"
    task = repo.task("touch cart", check="test -e assets/video")
    assert (task.state, task.attempts, "access to the remote" in task.last_error) == ("pending", 0, True)
    remote.rename(repo.home / "shop")
    repo.work(check="test -e assets/video")
    assert (repo.queue.task(task.task_id).state, repo.read("flags")) == ("done", "--session-id")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_a_check_may_import_a_copy_that_it_has_made(repo):
    python, _ = install_cart(repo)
    task = repo.task("", check=f"sleep 0.1 && cp -r src ~/built && cd ~/built && {python} -c 'import cart'")
    assert task.state == "done", task.last_error


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_a_script_and_an_environment_in_the_users_checkout_may_do_the_check(repo):
    (repo.folder / "judge.py").write_text("import sys\nsys.path += ['.', sys.argv[1]]\nimport cart, tool\nsys.exit()")
    (repo.folder / ".venv").mkdir()
    (repo.folder / ".venv/tool.py").touch()
    repo.commit(repo.folder)
    task = repo.task("touch cart.py sitecustomize.py", check=f"{sys.executable} {repo.folder}/judge.py ~/shop/.venv")
    assert task.state == "done", task.last_error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("check", "passes"),
    [
        ("false | tail", False),
        in_release("true | tail", True),
        in_release("false 2>&1 | tee log\ntrue", False),
        in_release("(true && false) | cat | cat && true", False),
        in_release("set +o pipefail; ! false | true", False),
    ],
)
def test_15_18_a_pipeline_fails_if_any_of_its_programs_does(repo, check, passes):
    task = repo.task("", check=check)
    assert (task.state, task.attempts) == ("done" if passes else "pending", 1)
    if check == "false | tail":
        assert "any program of a pipeline" in task.last_error


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize(
    "check",
    [
        "! ls | grep FAILED",
        "true && ! ls 2>&1 |\n grep FAILED",
        "true\n! ls \\\n | grep FAILED",
        "! (ls | grep FAILED)",
        "! { true; ls | grep FAILED; }",
        "for name in a; do ! ls | grep FAILED; done",
        "if ls | grep FAILED; then exit 1; fi",
        "ls | grep FAILED && exit 1 || true",
        "ls | grep FAILED; test $? -ne 0",
        'ls | grep FAILED; [ "$?" -ne 0 ]',
        "ls | grep FAILED && { echo no; false; } || true",
    ],
)
def test_15_18_a_pipeline_whose_failure_would_pass_the_check_is_refused(repo, check):
    with pytest.raises(Misconfigured, match="negates or tests a pipeline") as refusal:
        AgentHandler(repo.queue, "claude", check=check)
    advice = str(refusal.value).split("'")[1]
    AgentHandler(repo.queue, "claude", check=advice.replace("pytest", "ls"))


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_other_negations_and_pipes_are_accepted(repo):
    check = """! grep -E 'TODO|FIXME' README && ls | tail
        ! grep "a|b" README || ls | tail  # ! a | b
        find . ! -name README | tail
        [ ! -e missing ] && ls | tail
        ! grep TODO $(ls README | tail)
        if [ -z "$(ls | grep -E "README|b")" ]; then exit 1; fi
        if true; then ls | tail; fi
        case a in a|b) true;; esac
    """
    task = repo.task("", check=check)
    assert task.state == "done", task.last_error


@on_sqlite
def test_15_18_a_pipeline_is_refused_if_no_shell_has_pipefail(repo, monkeypatch):
    monkeypatch.setattr(pipelines, "SHELLS", [("no-such-shell",), ("/bin/sh", "-o", "no-such-option")])
    monkeypatch.setattr(pipelines, "shell", pipelines.shell.__wrapped__)
    AgentHandler(repo.queue, "claude", check="grep 'a|b' README || true")
    with pytest.raises(Misconfigured, match="Install bash"):
        AgentHandler(repo.queue, "claude", check="ls | tail")


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("check", "passes"),
    [
        ("false\ntrue", False),
        ("false && true\ntrue", False),
        ("! true\ntrue", False),
        ("for word in a; do\n  false\n  true\ndone", False),
        ("false; true", False),
        ("false && true; true", False),
        ("set +e; (exit 5); code=$?; [ $code -eq 0 ] || [ $code -eq 5 ]", True),
        ("set +e\n[ -f .env ] && true\ntest $? -eq 1", True),
        ("set +e; false; code=$?; true; exit $code", False),
        ("set +e; false; set -e; false && true; true", False),
        ("true\n! true; true", False),
        ("false || true; [ -f .env ] && . ./.env; true;", True),
        ("true; [ -f .env ] && . ./.env  # a; b", False),
        ("find README -exec test -f {} \\; -print; test 'a; b' = a\\;\\ b  # ; false", True),
        ("cat > made <<END; true\na; b\nEND\ngrep -qx 'a; b' made", True),
        ("case a in a) true;; esac; if false; then false; fi; true & wait", True),
        ("[ -f .env ] && . ./.env\ntrue", True),
        ('test -n "a && b" && ! [ -d . ] && {\n  false\n}\ntrue', True),
        ("[ -d . ] && false && true\ntrue", False),
        ("[ -f .env ] || false && true\ntrue", False),
        ("test -f .env\ntrue", False),
        ("test -f .env && test -f .envrc\ntrue", False),
        ("[ a = ] && true\ntrue", False),
        ("test -d .  # made by configure && make\n[ `true && echo a` = a ]\ntrue", True),
        ("true && # Built\n  test -f .env &&\n  true\ntrue", False),
        ("[ $(ls | wc -l) -gt 100 ] 2>&1 && false\ntrue", True),
        ("[ -f .env ] && . ./.env; false && true\ntrue", False),
        ("for name in .env .envrc; do [ -f $name ] && . ./$name; done\ntrue", True),
        ("set -au; [ -f .env ] \\\n  && . ./.env\ntrue", True),
        ("cat > made <<END\n[ a ] && b\nEND\ngrep -qxF '[ a ] && b' made", True),
        ("true\n[ -f .env ] && . ./.env\n# The end", False),
        ("# Comment\nfalse ||\n  true\n\ntest a = \\\n a\ngrep -c . <<END | grep -qx 2\na\nb\nEND\n", True),
        ('case a in\n  a)\n    true\n    ;;\nesac\nif false\nthen\n  false\nfi\ntest "a\nb" = "a\nb"', True),
    ],
)
def test_15_18_a_command_of_several_lines_fails_if_one_does(repo, check, passes):
    task = repo.task("", check=check, folder=str(repo.folder))
    assert (task.state == "done") == passes, task.last_error


@pytest.mark.release(part="agents")
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "[::1]"])
def test_15_18_the_queues_url_is_hidden_in_any_spelling(repo, open_queue, monkeypatch, host):
    queue = open_queue(principal="me")
    url = queue.engine.url
    if url.get_backend_name() == "sqlite":
        monkeypatch.setenv("OWN_URL", f"sqlite+aiosqlite:///{url.database}")
    else:
        monkeypatch.setenv("OWN_URL", f"postgres://me@{host}:{url.port or url.query.get('port', 5432)}/{url.database}")
    monkeypatch.setenv("OTHER_URL", f"postgres://me@{host}/tests")
    (repo.home / "turn").touch()
    task_id = queue.send("default", {}).task_id
    check = 'test -z "$OWN_URL" && test -n "$OTHER_URL"'
    Worker(queue, AgentHandler(queue, "claude", folder=str(repo.folder), check=check)).run(once=True)
    assert queue.task(task_id).state == "done"


@pytest.mark.parametrize("options", [{"check_copy": ["lib"]}, {"check": "true", "check_copy": ["../lib"]}])
def test_15_18_a_wrong_check_copy_is_refused(repo, options):
    with pytest.raises(Misconfigured, match="--check-copy"):
        repo.work(**options)


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("program", "attempts"), [(".venv/bin/tests", 0), ("./tests", 1)])
def test_15_19_a_missing_program_costs_an_attempt_only_if_the_task_has_deleted_it(repo, program, attempts):
    (repo.folder / ".venv/bin").mkdir(parents=True)
    (repo.folder / program).touch(mode=0o700)
    git(repo.folder, "add", "--all")
    git(repo.folder, "commit", "-q", "--allow-empty", "-m", "Tests")
    assert repo.task("rm -f tests", check=program).attempts == attempts


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_19_one_task_that_lacks_the_program_does_not_pause_the_queue_for_ever(repo):
    handler = AgentHandler(repo.queue, "claude", repository=str(repo.folder), check=".venv/tests")
    (repo.home / "turn").write_text("! grep -q Install ~/prompt || { mkdir .venv; ln -s /bin/true .venv/tests; }")
    repo.queue.send("default", {"prompt": "Install it."})
    task_id = repo.send()
    attempts = []
    for _ in range(3):
        Worker(repo.queue, handler).run(once=True)
        attempts.append(repo.queue.task(task_id).attempts)
    assert attempts == [0, 0, 1]
    assert "the check has failed (exit code 127)" in repo.queue.task(task_id).last_error


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("check", "name"), [("kill -9 $$", "SIGKILL"), ("sh -c 'kill $$'; exit $?", "SIGTERM")])
def test_15_20_the_agent_and_the_operator_learn_that_a_check_was_killed(repo, check, name):
    task = repo.task("", check=check)
    assert task.last_error.startswith(f"the check was killed by {name}")
    repo.work(check="true")
    assert f"it was killed by {name}" in repo.read("prompt")


def test_15_21_a_fix_made_by_hand_is_kept(repo):
    task = repo.task("touch draft", check="kill -9 $$")
    worktree = Path(repo.read("place"))
    (worktree / "mended").touch()
    repo.commit(worktree)
    (worktree / "notes").touch()
    repo.work(check="test -e mended")
    assert repo.queue.task(task.task_id).result["changed_files"] == ["draft", "mended", "notes"]


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("script", "uncommitted"),
    [
        (f"{WITH_SUBMODULE}; mkdir build __pycache__ node_modules; touch build/a __pycache__/b node_modules/c", None),
        ("mkdir -p web/build; touch web/package.json web/build/index.js", None),
        ("mkdir -p app/build; touch app/build/steps.py", ["app/build/steps.py"]),
        (f"{WITH_SUBMODULE}; echo new > library/README", ["library/README"]),
        (f"{WITH_SUBMODULE}; touch library/local.env", ["library/local.env"]),
        (f"{WITH_SUBMODULE}; git -C library commit -q --allow-empty -m New", ["library"]),
        (f"{WITH_SUBMODULE}; git -C library commit -q --allow-empty -m New; {WITH_SUBMODULE}", ["library"]),
        ("git clone -q ~/library node_modules/tool", None),
        ("git clone -q ~/library node_modules/tool; echo new > node_modules/tool/README", ["node_modules/tool"]),
        ("git clone -q ~/library .venv/tool; git -C .venv/tool commit -q --allow-empty -m New", [".venv/tool"]),
        (f"{WITH_SUBMODULE}; git -C library commit -q --allow-empty -m New; git submodule deinit -fq .", ["library"]),
        ("echo vendor >> .gitignore; mkdir -p vendor app/vendor; touch vendor/a app/vendor/b", ["app/vendor/b"]),
        ("touch library/new", ["library/new"]),
        ("git init -q tool; touch tool/main.py", ["tool"]),
        ("git update-index --skip-worktree README; echo new > README", ["README"]),
        ("git update-index --skip-worktree README", None),
        ("git worktree add -q --detach build; touch build/index.html", ["build"]),
        ("git init -q tool; git -C tool commit -q --allow-empty -m New", ["tool"]),
    ],
)
def test_15_21_a_worktree_is_kept_only_for_work_that_no_commit_holds(repo, script, uncommitted):
    result = repo.task(script).result
    assert result.get("uncommitted") == uncommitted
    assert Path(repo.read("place")).exists() == (uncommitted is not None)


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_follow_up_uses_the_kept_worktree_which_goes_after_seven_days(repo):
    first = repo.task("touch cart local.env")
    kept = Path(first.result["kept_worktree"])
    git(repo.folder, "switch", "-q", first.result["branch"])
    (repo.folder / "reviewed").touch()
    git(repo.folder, "add", "reviewed")
    git(repo.folder, "commit", "-q", "--amend", "-m", "Reviewed")
    git(repo.folder, "switch", "-q", "-")
    second_id = repo.queue.continue_task(first.task_id, {"prompt": "More."}).task_id
    repo.work("touch footer", check="test -e reviewed")
    second = repo.queue.task(second_id).result
    assert second["changed_files"] == ["footer"]
    assert second["branch"] == first.result["branch"]
    assert second["kept_worktree"] == str(kept)
    for days in (6.9, 7.1):
        kept_at = time.time() - days * 86_400
        os.utime(kept.with_suffix(".kept"), (kept_at, kept_at))
        repo.task("")
        assert kept.exists() == (days < 7)
    assert git(repo.folder, "rev-parse", second["branch"]).strip() == second["commit"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_commit_in_a_kept_worktree_joins_the_branch_of_a_follow_up(repo):
    first = repo.task("touch cart local.env")
    git(first.result["kept_worktree"], "add", "--force", "local.env")
    repo.commit(first.result["kept_worktree"])
    second_id = repo.queue.continue_task(first.task_id, {"prompt": "More."}).task_id
    repo.work("touch footer", check="test -e local.env")
    assert repo.queue.task(second_id).result["branch"] == first.result["branch"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_relative_links_work_in_the_checkout_and_build_records_are_left_out(repo):
    script = "mkdir -p node_modules/.cache; ln -s ../../../../../../library node_modules/library"
    check = "test -e node_modules/library/README && test ! -e node_modules/.cache"
    assert repo.task(script, check=check).state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_20_the_agent_gets_a_turn_if_its_dependencies_were_lost(repo):
    task = repo.task("mkdir -p node_modules; touch node_modules/a cart", check="./missing")
    shutil.rmtree(repo.read("place"))
    repo.work(check="test -e node_modules/a")
    assert repo.queue.task(task.task_id).state == "done"
    assert "all ignored files have been deleted" in repo.read("prompt")


@pytest.mark.slow
def test_15_23_the_next_agent_is_told_that_nothing_has_changed(repo):
    result = repo.task("", check="true").result
    assert result["changed_files"] == []
    repo.queue.send("default", result)
    repo.work()
    assert '"changes":"no changes"' in repo.read("prompt")
    assert result["commit"] in repo.read("prompt")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_23_a_result_names_the_commit_that_was_checked(repo):
    result = repo.task("touch cart", check='touch "$(cat ~/place)/late"').result
    assert result["changed_files"] == ["cart"]
    assert result["uncommitted"] == ["late"]


def test_15_24_no_task_gets_between_an_answer_and_its_check(repo):
    (repo.home / "turn").write_text("echo turn >> ~/order")
    options = {"folder": str(repo.folder), "check": "sleep 0.2; echo check >> ~/order"}  # Time to get in between.
    for _ in range(4):
        repo.send()
    workers = [threading.Thread(target=repo.work, kwargs=options) for _ in range(4)]
    for worker in workers:
        worker.start()
    wait_for(lambda: not any(worker.is_alive() for worker in workers))
    assert repo.read("order").split() == ["turn", "check"] * 4


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_24_a_repeated_check_does_not_judge_the_work_of_another_task(repo):
    folder = str(repo.folder)
    first = repo.task("echo wrong > answer", folder=folder, check="./missing")
    repo.send(priority=1)
    repo.work("echo right > answer", folder=folder)
    repo.work(folder=folder, check="grep -q right answer")
    assert "another task has worked in the folder" in repo.queue.task(first.task_id).last_error


def test_15_16_other_arguments_begin_a_new_session(repo):
    task_id = repo.task("", arguments=["--model", "large"], folder=str(repo.folder)).task_id
    for model in ("large", "small"):
        task_id = repo.queue.continue_task(task_id, {"prompt": "More."}).task_id
        repo.work(arguments=["--model", model], folder=str(repo.folder))
    assert repo.read("flags").split() == ["--session-id", "--resume", "--session-id"]
    assert "Work." in repo.read("prompt")
    assert "new session" in repo.queue.logs(task_id).output


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("is_known", "flag"), [(True, "--session-id"), (False, "--resume")])
def test_15_16_the_next_attempt_resumes_if_the_earlier_arguments_are_unknown(repo, is_known, flag):
    task_id = repo.task("", arguments=["--model", "large"], folder=str(repo.folder)).task_id
    for record in () if is_known else repo.home.glob("data/recovery/conversations/*.arguments"):
        record.unlink()
    repo.queue.continue_task(task_id, {"prompt": "More."})
    repo.work(folder=str(repo.folder))
    assert repo.read("flags").split()[-1] == flag


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_new_session_is_told_that_the_task_was_begun(repo):
    repo.task("exit 1", arguments=["--model", "large"], folder=str(repo.folder))
    repo.work("", folder=str(repo.folder))
    assert repo.read("flags").split() == ["--session-id", "--session-id"]
    assert "You have begun with this task before" in repo.read("prompt")


@pytest.mark.release(part="agents")
def test_15_16_follow_ups_of_one_task_share_the_new_session(repo):
    task_id = repo.task("", arguments=["--model", "large"]).task_id
    for text in ("Leave the prices alone.", "Propose two designs.", "Build the second."):
        repo.queue.continue_task(task_id, {"prompt": text})
    repo.work(arguments=["--model", "large"])
    repo.work()
    assert "Leave the prices alone." in repo.read("prompt")
    repo.work()
    assert repo.read("flags").split() == ["--session-id", "--resume", "--session-id", "--resume"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_24_tasks_in_a_folder_use_no_attempts_while_the_check_is_missing(repo):
    options = {"folder": str(repo.folder), "check": "./missing"}
    first = repo.task("", **options)
    repo.send(priority=1)
    repo.work(folder=str(repo.folder))
    repo.work(**options)
    assert repo.queue.task(first.task_id).attempts == 0


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_23_a_task_keeps_its_branch_if_a_reviewer_has_the_same_commit(repo):
    task = repo.task("touch cart; git add cart; git commit -qm Cart; git branch review")
    assert git(repo.folder, "rev-parse", task.result["branch"]).strip() == task.result["commit"]


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("rolls_back", [False, True])
def test_15_23_a_merged_update_of_a_submodule_stays_unless_the_agent_undoes_it(repo, rolls_back):
    git(repo.home / "library", "commit", "-qm", "Newer", "--allow-empty")
    update = repo.task(f"{WITH_SUBMODULE} --remote").result
    rollback = f"{WITH_SUBMODULE}; git -C library checkout -q HEAD~" if rolls_back else ""
    task = repo.task(f"{WITH_SUBMODULE}; git merge -q {update['commit']}; {rollback}", check="true")
    assert task.result["changed_files"] == ([] if rolls_back else ["library"])


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_23_a_submodule_that_could_not_be_fetched_is_no_change(repo):
    git(repo.folder / "library", "commit", "-qm", "Unpushed", "--allow-empty")
    repo.commit(repo.folder)
    assert repo.task(WITH_SUBMODULE, check="true").result["changes"] == "no changes"


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("option", ["--cone", "--no-cone", "--sparse-index"])
def test_15_18_a_check_gets_the_whole_commit_of_a_sparse_repository(repo, option):
    (repo.folder / "billing").mkdir()
    (repo.folder / "billing/rate").write_text("19\n")
    repo.commit(repo.folder)
    git(repo.folder, "sparse-checkout", "set", option, "cart")
    task = repo.task("test ! -e billing || exit", check='grep 19 billing/rate && test -z "$(git status -s)"')
    assert (task.state, task.result["changed_files"]) == ("done", [])
    assert (git(repo.folder, "sparse-checkout", "list"), (repo.folder / "billing").exists()) == ("cart\n", False)


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_locked_worktree_is_kept_for_longer(repo):
    kept = Path(repo.task("touch my.env").result["kept_worktree"])
    git(repo.folder, "worktree", "lock", str(kept))
    os.utime(kept.with_suffix(".kept"), (1, 1))
    repo.task("")
    assert (kept / "my.env").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "is_kept"),
    [
        (f"{WITH_SUBMODULE}; git -C library commit -q --allow-empty -m New", True),
        in_release(
            f"{WITH_SUBMODULE}; git -C library commit -q --allow-empty -m New; git submodule deinit -fq .", True
        ),
        in_release("git init -q tool; git -C tool commit -q --allow-empty -m New", True),
        in_release("git clone -q ~/library lib/a/tool; git -C lib/a/tool commit -q --allow-empty -m New", True),
        in_release(f"{WITH_SUBMODULE}; git clone -q ~/library node_modules/tool; git init -q tool", False),
    ],
)
def test_15_21_a_kept_worktree_does_not_expire_while_it_has_unpushed_commits(repo, script, is_kept):
    kept = Path(repo.task(f"touch my.env; {script}").result["kept_worktree"])
    os.utime(kept.with_suffix(".kept"), (1, 1))
    assert repo.task("").state == "done"
    assert kept.exists() == is_kept


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("remedy", ["git -C library push -q origin HEAD:refs/heads/new", "git worktree remove -f ."])
def test_15_21_such_a_worktree_expires_once_it_is_pushed_or_removed(repo, remedy):
    kept = Path(repo.task(f"{WITH_SUBMODULE}; git -C library commit -q --allow-empty -m New").result["kept_worktree"])
    git(kept, *remedy.split()[1:])
    os.utime(kept.with_suffix(".kept"), (1, 1))
    repo.task("")
    assert not list(kept.parent.iterdir())


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_dependencies_beside_a_tracked_package_are_copied_and_relocated(repo, monkeypatch):
    monkeypatch.setenv("CARGO_TARGET_DIR", str(repo.home / "target"))
    install = "mkdir node_modules; touch node_modules/own.js; git add -f node_modules; pwd > node_modules/.modules.yaml"
    task = repo.task(install, check='grep -qx "$PWD" node_modules/.modules.yaml\n[ $CARGO_TARGET_DIR = $PWD/target ]')
    assert task.state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_follow_up_builds_on_the_latest_one(repo):
    plan = repo.task("")

    def follow_up(script, **options):
        task_id = repo.queue.continue_task(plan.task_id, {"prompt": "More."}).task_id
        repo.work(script, **options)
        return repo.queue.task(task_id)

    feature = follow_up("touch feature").result
    git(repo.folder, "branch", "review", feature["commit"])
    assert follow_up("").result["branch"] == feature["branch"]
    git(repo.folder, "branch", "-D", feature["branch"])
    assert follow_up("", check="test -e feature").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_follow_up_waits_for_the_check_of_a_cancelled_one(repo):
    first = repo.task("")
    cancelled, corrected = (repo.queue.continue_task(first.task_id, {"prompt": text}).task_id for text in "ab")
    check = "touch ~/checks; for _ in $(seq 20); do [ -e ~/began ] || sleep 0.1; done"  # Time to get in between.
    worker = threading.Thread(target=repo.work, kwargs={"check": check})
    worker.start()
    wait_for((repo.home / "checks").exists)
    repo.queue.cancel(cancelled)
    with repo.queue.engine.begin() as connection:  # The cancelled task keeps its key until its lease expires.
        connection.exec_driver_sql("UPDATE journal SET ended_at = 1 WHERE subject = 'stopping'")
    repo.work("touch ~/began; sleep 1; touch corrected")  # Time for the other worker to delete the worktree.
    worker.join()
    assert repo.queue.task(corrected).result["changed_files"] == ["corrected"]


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("pwd > fixture", "fixture has the worktree's absolute path"),
        ("ln -s ~/shop/library node_modules", "node_modules is a link into your own checkout"),
        ("mkdir node_modules; ln -s ~/shop/library node_modules", "node_modules/library is a link"),
        ("git init -q web; git -C web commit -qm Web --allow-empty", "the commit lacks their files: web"),
    ],
    ids=["path", "committed-link", "inner-link", "clone"],
)
def test_15_18_the_log_says_what_a_fresh_clone_would_lack(repo, script, words):
    assert words in repo.queue.logs(repo.task(script, check="false").task_id).output


def random_turn(rng, names):
    """Return a script that writes each name into a file of that name. The check needs some of these files."""
    lines = []
    for name in names:
        folder = rng.choice([".", "app", "app", "app/lib", "app/build", "library", "library", "library/lib", "tool"])
        if folder.startswith("library") and rng.random() < 0.8:
            lines.append(WITH_SUBMODULE)
        if folder == "tool":
            lines.append("git init -q tool; git -C tool commit -q --allow-empty -m Tool")
        lines.append(f"mkdir -p {folder}; echo {name} > {folder}/{name}")
        if rng.random() < 0.4:
            lines.append(f"echo {folder}/{name} >> README")
        if rng.random() < 0.5:
            lines.append(f"git -C {folder} add --all; git -C {folder} commit -qm {name}")
        if rng.random() < 0.1:
            lines.append("git checkout -q --detach")
    return "\n".join(lines)


def is_in_a_commit(repository, name):
    """Search the reflog too, because the agent's own `git submodule update` can leave its commit on no branch."""
    return git(repository, "log", "--all", "--reflog", "--format=%H", "--", f"*{name}") != ""


@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(seed, marks=pytest.mark.release(part="agents")) for seed in range(3)),
        *(pytest.param(seed, marks=pytest.mark.release(part="soaks")) for seed in range(3, 60)),
    ],
)
def test_15_21_a_done_commit_passes_or_its_worktree_is_kept_and_no_file_is_lost(repo, seed):
    rng = random.Random(seed)
    check = (
        "touch litter; ! rm ~/kill 2>/dev/null || kill -9 $$; for f in $(tail -n +2 README); do cat $f || exit; done"
    )
    task_id = repo.send(max_attempts=3)
    names = []
    while repo.queue.task(task_id).ended_at is None:
        if rng.random() < 0.3:
            (repo.home / "kill").touch()
        new_names = [f"source-{len(names) + number}.py" for number in range(rng.randint(1, 3))]
        names += new_names
        repo.work(random_turn(rng, new_names), check=check)
    task = repo.queue.task(task_id)
    worktree = Path(repo.read("place"))
    if task.state == "done":
        assert worktree.exists() == ("kept_worktree" in task.result)
        assert "litter" not in task.result["changed_files"]
    if not worktree.exists():
        git(repo.home, "clone", "-q", "shop", "fresh")
        git(repo.home / "fresh", "checkout", "-q", task.result["commit"])
        git(repo.home / "fresh", "submodule", "update", "-q", "--init")
        assert subprocess.run(check, shell=True, cwd=repo.home / "fresh", check=False).returncode == 0
    for name in names:
        repositories = [repo.folder, *(link.parent for link in worktree.glob("*/.git"))]
        assert any(worktree.rglob(name)) or any(is_in_a_commit(folder, name) for folder in repositories), name


def follow_up(repo, task, script="touch footer", **options):
    task_id = repo.queue.continue_task(task.task_id, {"prompt": "More."}).task_id
    repo.work(script, **options)
    return repo.queue.task(task_id)


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("kept_file", ["", "local.env"])
def test_15_21_a_follow_up_has_the_work_that_the_agent_did_on_another_branch(repo, kept_file):
    first = repo.task(f"git switch -qc fix-cart; touch cart {kept_file}")
    assert follow_up(repo, first, check="test -e cart").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_kept_worktree_follows_what_the_user_has_committed_on_the_branch(repo):
    """The user moves a submodule, and commits the file for which the worktree was kept."""
    first = repo.task(f"{WITH_SUBMODULE}; touch cart local.env")
    (repo.home / "library/second").touch()
    repo.commit(repo.home / "library")
    git(repo.folder, "switch", "-q", first.result["branch"])
    git(repo.folder, "submodule", "update", "-q", "--remote")
    (repo.folder / "local.env").touch()
    git(repo.folder, "add", "--force", "local.env")
    repo.commit(repo.folder)
    git(repo.folder, "switch", "-q", "-")
    second = follow_up(repo, first, check="test -e library/second && test -e local.env")
    assert second.result["changed_files"] == ["footer"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_large_ignored_folder_is_named_once(repo):
    result = repo.task("mkdir lib; for n in $(seq 200); do touch lib/$n; done; touch z.env").result
    assert result["uncommitted"] == ["lib", "z.env"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_folder_that_ignores_itself_keeps_its_time(repo):
    script = "mkdir venv; echo '*' > venv/.gitignore; touch -t 202001010000 venv"
    assert repo.task(script, check="test -d venv && test README -nt venv").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_19_the_agent_is_told_of_an_edit_that_no_commit_of_its_submodule_has(repo):
    repo.task(f"{WITH_SUBMODULE}; echo second > library/README", check="grep second library/README")
    repo.work("", check="true")
    assert '"not_in_the_checked_commit": ["library/README"]' in repo.read("prompt")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_a_projects_default_for_pythonpath_applies(repo, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    script = """touch cart.py; echo 'test "${PYTHONPATH:-src}" = src' > check.sh"""
    assert repo.task(script, check="sh check.sh").state == "done"


def test_15_22_a_link_into_the_users_checkout_gets_a_warning(repo):
    (repo.folder / "node_modules").mkdir()
    task = repo.task(f"echo node_modules >> .gitignore; ln -s {repo.folder}/node_modules .", check="true")
    assert "node_modules is a link into your own checkout" in repo.queue.logs(task.task_id).output


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_nested_clone_is_committed_once_its_git_folder_is_gone(repo):
    task = repo.task("git clone -q ~/library web", check="test -e web/README")
    assert task.state == "pending"
    repo.work("rm -rf web/.git", check="test -e web/README")
    assert repo.queue.task(task.task_id).result["changed_files"] == ["web/.gitignore", "web/README"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_file_outside_a_sparse_checkout_is_committed(repo):
    git(repo.folder, "sparse-checkout", "set", "app")
    assert repo.task("mkdir docs; touch docs/cart").result["changed_files"] == ["docs/cart"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_result_names_the_branch_that_a_follow_up_uses(repo):
    first = repo.task("git switch -qc fix-cart; touch cart")
    git(repo.folder, "switch", "-q", first.result["branch"])
    (repo.folder / "reviewed").touch()
    repo.commit(repo.folder)
    git(repo.folder, "switch", "-q", "-")
    second = follow_up(repo, first, check="test -e cart && test -e reviewed")
    assert second.result["branch"] == first.result["branch"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_an_ignored_folder_is_not_copied_in_part(repo):
    assert repo.task("mkdir -p lib/js/vendor; touch lib/js/vendor/a lib/b", check="test ! -e lib").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_scripts_of_pnpm_point_into_the_checkout(repo):
    script = "mkdir -p node_modules/.bin; echo NODE_PATH=$PWD > node_modules/.bin/jest"
    assert repo.task(script, check='. node_modules/.bin/jest; test "$NODE_PATH" = "$PWD"').state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("operation", "ending"), [("rebase", "git add README; GIT_EDITOR=true git rebase --continue"), ("merge", "")]
)
def test_15_21_the_agent_has_to_finish_a_rebase_or_resolve_a_conflict(repo, operation, ending):
    script = f"""echo theirs > ~/shop/README; git -C ~/shop commit -qam Theirs
        echo ours > README; git commit -qam Ours; touch cart; git add cart; git commit -qm Cart
        git {operation} $(git -C ~/shop rev-parse HEAD)"""
    task = repo.task(script)
    assert task.last_error.startswith("the work cannot be committed")
    repo.work(f"echo both > README; {ending}")
    assert "the work cannot be committed" in repo.read("prompt")
    assert repo.queue.task(task.task_id).result["changed_files"] == ["README", "cart"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_the_agent_has_to_end_a_bisection(repo):
    task = repo.task("git bisect start; touch cart")
    assert "bisect is unfinished" in task.last_error
    repo.work("git bisect reset")
    assert repo.queue.task(task.task_id).result["changed_files"] == ["cart"]


@on_sqlite
def test_15_23_the_worker_refuses_settings_that_a_worktree_would_ignore(repo, caplog):
    def start(folder, **options):
        caplog.clear()
        AgentHandler(repo.queue, "claude", repository=str(folder), **options)
        return caplog.text

    for name in (".codex/config.toml", ".claude/settings.local.json", "web/.claude/settings.json"):
        (repo.folder / name).parent.mkdir(parents=True)
        (repo.folder / name).touch()
    assert not start(repo.folder)
    settings = repo.folder / ".claude/settings.json"
    for text in ("{}", '{"permissions": {}}'):
        settings.write_text(text)
        with pytest.raises(Misconfigured, match=r"settings\.json is not committed"):
            start(repo.folder)
        assert not start(repo.folder, committed_settings=True)
        repo.commit(repo.folder)
        assert not start(repo.folder)
    assert "in the repository root" in start(settings.parent)
    with pytest.raises(Misconfigured, match=r"web/\.claude/settings\.json would not apply"):
        start(repo.folder / "web")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_person_may_commit_on_the_branch_in_a_kept_worktree(repo):
    first = repo.task("touch cart local.env")
    kept = Path(first.result["kept_worktree"])
    git(kept, "switch", "-q", first.result["branch"])
    (kept / "reviewed").touch()
    repo.commit(kept)
    assert follow_up(repo, first, check="test -e reviewed").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_worker_commits_only_to_the_tasks_branch_and_a_failure_names_it(repo):
    git(repo.folder, "branch", "release")
    assert "on the branch recovery/" in repo.task("git switch -q release; touch cart", check="false").last_error
    git(repo.folder, "switch", "-q", "release")
    assert not (repo.folder / "cart").exists()


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_checkout_has_a_short_path_and_its_own_turborepo_cache(repo):
    check = """test $(pwd | wc -c) -le $(wc -c < ~/place)
        test "$(dirname "$TURBO_CACHE_DIR")" = "$(dirname "$PWD")" """
    assert repo.task("", check=check).state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_check_that_writes_to_dev_stderr_keeps_its_output(repo):
    assert "first\nsecond" in repo.task("", check="echo first; echo second > /dev/stderr; false").last_error


@on_sqlite
@pytest.mark.release(part="agents")
def test_an_agent_of_an_embedded_worker_gets_no_token(repo, monkeypatch):
    monkeypatch.setenv("RECOVERY_TOKEN", "hunter2")
    repo.task("env > ~/environment")
    assert "hunter2" not in repo.read("environment")


@pytest.mark.release(part="agents")
def test_a_task_leaves_the_users_unreachable_worktree_registered(repo):
    git(repo.folder, "worktree", "add", "-q", "--detach", "../mine")
    (repo.home / "mine").rename(repo.home / "unmounted")
    assert repo.task("echo second > README").state == "done"
    assert (repo.folder / ".git/worktrees/mine").exists()


@pytest.mark.release(part="agents")
def test_a_merge_that_changes_no_file_is_committed(repo):
    merge = "git merge --no-commit --no-ff $(git commit-tree -p HEAD -m Other 'HEAD^{tree}')"
    assert git(repo.folder, "rev-list", "--merges", repo.task(merge).result["commit"])


@pytest.mark.release(part="agents")
def test_a_missing_settings_file_costs_no_attempt(repo):
    task = repo.task("echo 'Error: Settings file not found: missing.json'; exit 1")
    assert (task.state, task.attempts) == ("pending", 0)


@pytest.mark.slow
@on_sqlite
def test_an_agent_has_its_own_pwd_and_no_background_tasks_and_is_told_not_to_stash(repo):
    repo.task('cat /proc/$$/environ > "$HOME/environment"')
    variables = set(repo.read("environment").split("\0"))
    assert {f"PWD={repo.read('place')}", "CLAUDE_CODE_DISABLE_BACKGROUND_TASKS=1"} <= variables
    assert "git stash" in repo.read("prompt")


@pytest.mark.slow
@on_sqlite
def test_old_runs_are_deleted_without_holding_up_a_task(repo, monkeypatch):
    old = runs_folder() / "old"
    old.mkdir(parents=True)
    os.utime(old, (1, 1))
    may_delete = threading.Event()
    remove = shutil.rmtree

    def remove_slowly(folder, **options):
        assert folder != old or may_delete.wait(20)
        remove(folder, **options)

    monkeypatch.setattr(shutil, "rmtree", remove_slowly)
    assert repo.task("").state == "done"
    may_delete.set()
    wait_for(lambda: not old.exists())
