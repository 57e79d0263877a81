"""A check judges a commit, and work that no commit holds is kept (15.16 and 15.18 to 15.24)."""

import os
import random
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from recovery import Misconfigured, Queue
from recovery.agents.coding.agent import AgentHandler
from recovery.agents.programs.runs import runs_folder
from recovery.worker import Worker
from tests.plugins.agents import git
from tests.plugins.commands import on_sqlite, wait_for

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
def shop(tmp_path, monkeypatch, database_url):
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
def test_15_18_a_check_does_not_see_an_ignored_source_file(shop, package):
    file = f"{package}/lib/money.py"
    task = shop.task(f"mkdir -p {package}/lib; touch {package}/cart.py {file}", check=f"test -e {file}")
    assert "the check has failed" in task.last_error
    assert Path(shop.read("place"), file).exists()
    shop.work("", check="true")
    assert f'"not_in_the_checked_commit": ["{package}/lib"]' in shop.read("prompt")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_copied_dependencies_are_not_newer_than_the_sources(shop):
    script = "mkdir node_modules; touch -t 202001010000 node_modules"
    assert shop.task(script, check="test README -nt node_modules").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_shallow_repository_can_be_checked(shop):
    git(shop.folder, "commit", "-q", "--allow-empty", "-m", "Second")
    git(shop.home, "clone", "-q", "--depth=1", f"file://{shop.folder}", "shallow")
    shop.folder = shop.home / "shallow"
    assert shop.task("touch cart", check="git log && git diff --check origin/HEAD...HEAD").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_check_has_the_branches_and_remotes_of_the_repository(shop):
    git(shop.folder, "remote", "add", "origin", str(shop.home / "library"))
    git(shop.folder, "fetch", "-q", "origin", "HEAD:refs/remotes/origin/trunk")
    git(shop.folder, "branch", "stable")
    check = "git rev-parse stable origin/trunk && git remote get-url origin | grep library"
    assert shop.task("", check=check).state == "done"


@pytest.mark.release(part="agents")
def test_15_18_a_check_gets_dependencies_and_submodules_and_changes_nothing(shop):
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
    result = shop.task(script, check=check, check_copy=["*.env", "lib/vendor"]).result
    assert result["changed_files"] == ["web/ui/index.js"]
    assert result["uncommitted"] == ["lib/other", "lib/vendor/c", "test.env"]
    kept = Path(result["kept_worktree"])
    assert (kept / "web/node_modules/a").read_text() == "kept\n"
    assert git(kept, "status", "--porcelain") == ""
    assert "Litter" not in git(shop.folder, "log", "--all")
    assert len(git(shop.folder, "worktree", "list").splitlines()) == 2
    assert not list(shop.home.glob("data/recovery/worktrees/c-*"))


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_agents_virtual_environment_imports_from_the_checkout(shop, caplog):
    script = f"""mkdir -p src/cart/lib; touch src/cart/__init__.py src/cart/lib/money.py
        {sys.executable} -m venv --without-pip .venv
        echo "$PWD/src" > "$(echo .venv/lib/python*/site-packages)/cart.pth"
        printf '#!%s\\nimport cart\\nimport cart.lib.money\\n' "$PWD/.venv/bin/python" > .venv/bin/tests
        chmod +x .venv/bin/tests
    """
    task = shop.task(script, check=".venv/bin/tests")
    assert "No module named 'cart.lib'" in task.last_error
    assert "Warning" not in caplog.text


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("module", ["cart/__init__.py", "cart.py"])
@pytest.mark.parametrize(
    ("prefix", "warns"), [("", True), ("cd ~; env ", True), ("PYTHONPATH=packages/cart/code ", False)]
)
def test_15_22_importing_the_project_from_elsewhere_gets_a_warning(shop, monkeypatch, prefix, warns, module):
    (shop.folder / "packages/cart/code" / module).parent.mkdir(parents=True)
    (shop.folder / "packages/cart/code" / module).touch()
    shop.commit(shop.folder)
    monkeypatch.setenv("PYTHONPATH", str(shop.folder / "packages/cart/code"))
    task = shop.task("", check=f"{prefix}{sys.executable} -c 'import cart'")
    assert task.state == "done"
    assert (f"imported cart from {shop.folder}" in shop.queue.logs(task.task_id).output) == warns


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("check", "passes"),
    [
        ("false\ntrue", False),
        ("false && true\ntrue", False),
        ("! true\ntrue", False),
        ("for word in a; do\n  false\n  true\ndone", False),
        ("false; true", True),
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
def test_15_18_a_command_of_several_lines_fails_if_one_does(shop, check, passes):
    task = shop.task("", check=check, folder=str(shop.folder))
    assert (task.state == "done") == passes, task.last_error


@pytest.mark.release(part="agents")
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "[::1]"])
def test_15_18_the_queues_url_is_hidden_in_any_spelling(shop, open_queue, monkeypatch, host):
    queue = open_queue(principal="me")
    url = queue.engine.url
    if url.get_backend_name() == "sqlite":
        monkeypatch.setenv("OWN_URL", f"sqlite+aiosqlite:///{url.database}")
    else:
        monkeypatch.setenv("OWN_URL", f"postgres://me@{host}:{url.port or url.query.get('port', 5432)}/{url.database}")
    monkeypatch.setenv("OTHER_URL", f"postgres://me@{host}/tests")
    (shop.home / "turn").touch()
    task_id = queue.send("default", {}).task_id
    check = 'test -z "$OWN_URL" && test -n "$OTHER_URL"'
    Worker(queue, AgentHandler(queue, "claude", folder=str(shop.folder), check=check)).run(once=True)
    assert queue.task(task_id).state == "done"


@pytest.mark.parametrize("options", [{"check_copy": ["lib"]}, {"check": "true", "check_copy": ["../lib"]}])
def test_15_18_a_wrong_check_copy_is_refused(shop, options):
    with pytest.raises(Misconfigured, match="--check-copy"):
        shop.work(**options)


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("program", "attempts"), [(".venv/bin/tests", 0), ("./tests", 1)])
def test_15_19_a_missing_program_costs_an_attempt_only_if_the_task_has_deleted_it(shop, program, attempts):
    (shop.folder / ".venv/bin").mkdir(parents=True)
    (shop.folder / program).touch(mode=0o700)
    git(shop.folder, "add", "--all")
    git(shop.folder, "commit", "-q", "--allow-empty", "-m", "Tests")
    assert shop.task("rm -f tests", check=program).attempts == attempts


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_19_one_task_that_lacks_the_program_does_not_pause_the_queue_for_ever(shop):
    handler = AgentHandler(shop.queue, "claude", repository=str(shop.folder), check=".venv/tests")
    (shop.home / "turn").write_text("! grep -q Install ~/prompt || { mkdir .venv; ln -s /bin/true .venv/tests; }")
    shop.queue.send("default", {"prompt": "Install it."})
    task_id = shop.send()
    attempts = []
    for _ in range(3):
        Worker(shop.queue, handler).run(once=True)
        attempts.append(shop.queue.task(task_id).attempts)
    assert attempts == [0, 0, 1]
    assert "the check has failed (exit code 127)" in shop.queue.task(task_id).last_error


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("check", "name"), [("kill -9 $$", "SIGKILL"), ("sh -c 'kill $$'; exit $?", "SIGTERM")])
def test_15_20_the_agent_and_the_operator_learn_that_a_check_was_killed(shop, check, name):
    task = shop.task("", check=check)
    assert task.last_error.startswith(f"the check was killed by {name}")
    shop.work(check="true")
    assert f"it was killed by {name}" in shop.read("prompt")


def test_15_21_a_fix_made_by_hand_is_kept(shop):
    task = shop.task("touch draft", check="kill -9 $$")
    worktree = Path(shop.read("place"))
    (worktree / "mended").touch()
    shop.commit(worktree)
    (worktree / "notes").touch()
    shop.work(check="test -e mended")
    assert shop.queue.task(task.task_id).result["changed_files"] == ["draft", "mended", "notes"]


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
def test_15_21_a_worktree_is_kept_only_for_work_that_no_commit_holds(shop, script, uncommitted):
    result = shop.task(script).result
    assert result.get("uncommitted") == uncommitted
    assert Path(shop.read("place")).exists() == (uncommitted is not None)


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_follow_up_uses_the_kept_worktree_which_goes_after_seven_days(shop):
    first = shop.task("touch cart local.env")
    kept = Path(first.result["kept_worktree"])
    git(shop.folder, "switch", "-q", first.result["branch"])
    (shop.folder / "reviewed").touch()
    git(shop.folder, "add", "reviewed")
    git(shop.folder, "commit", "-q", "--amend", "-m", "Reviewed")
    git(shop.folder, "switch", "-q", "-")
    second_id = shop.queue.continue_task(first.task_id, {"prompt": "More."}).task_id
    shop.work("touch footer", check="test -e reviewed")
    second = shop.queue.task(second_id).result
    assert second["changed_files"] == ["footer"]
    assert second["branch"] == first.result["branch"]
    assert second["kept_worktree"] == str(kept)
    for days in (6.9, 7.1):
        kept_at = time.time() - days * 86_400
        os.utime(kept.with_suffix(".kept"), (kept_at, kept_at))
        shop.task("")
        assert kept.exists() == (days < 7)
    assert git(shop.folder, "rev-parse", second["branch"]).strip() == second["commit"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_commit_in_a_kept_worktree_joins_the_branch_of_a_follow_up(shop):
    first = shop.task("touch cart local.env")
    git(first.result["kept_worktree"], "add", "--force", "local.env")
    shop.commit(first.result["kept_worktree"])
    second_id = shop.queue.continue_task(first.task_id, {"prompt": "More."}).task_id
    shop.work("touch footer", check="test -e local.env")
    assert shop.queue.task(second_id).result["branch"] == first.result["branch"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_relative_links_work_in_the_checkout_and_build_records_are_left_out(shop):
    script = "mkdir -p node_modules/.cache; ln -s ../../../../../../library node_modules/library"
    check = "test -e node_modules/library/README && test ! -e node_modules/.cache"
    assert shop.task(script, check=check).state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_20_the_agent_gets_a_turn_if_its_dependencies_were_lost(shop):
    task = shop.task("mkdir -p node_modules; touch node_modules/a cart", check="./missing")
    shutil.rmtree(shop.read("place"))
    shop.work(check="test -e node_modules/a")
    assert shop.queue.task(task.task_id).state == "done"
    assert "all ignored files have been deleted" in shop.read("prompt")


@pytest.mark.slow
def test_15_23_the_next_agent_is_told_that_nothing_has_changed(shop):
    result = shop.task("", check="true").result
    assert result["changed_files"] == []
    shop.queue.send("default", result)
    shop.work()
    assert '"changes":"no changes"' in shop.read("prompt")
    assert result["commit"] in shop.read("prompt")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_23_a_result_names_the_commit_that_was_checked(shop):
    result = shop.task("touch cart", check='touch "$(cat ~/place)/late"').result
    assert result["changed_files"] == ["cart"]
    assert result["uncommitted"] == ["late"]


def test_15_24_no_task_gets_between_an_answer_and_its_check(shop):
    (shop.home / "turn").write_text("echo turn >> ~/order")
    options = {"folder": str(shop.folder), "check": "sleep 0.2; echo check >> ~/order"}  # Time to get in between.
    for _ in range(4):
        shop.send()
    workers = [threading.Thread(target=shop.work, kwargs=options) for _ in range(4)]
    for worker in workers:
        worker.start()
    wait_for(lambda: not any(worker.is_alive() for worker in workers))
    assert shop.read("order").split() == ["turn", "check"] * 4


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_24_a_repeated_check_does_not_judge_the_work_of_another_task(shop):
    folder = str(shop.folder)
    first = shop.task("echo wrong > answer", folder=folder, check="./missing")
    shop.send(priority=1)
    shop.work("echo right > answer", folder=folder)
    shop.work(folder=folder, check="grep -q right answer")
    assert "another task has worked in the folder" in shop.queue.task(first.task_id).last_error


def test_15_16_other_arguments_begin_a_new_session(shop):
    task_id = shop.task("", arguments=["--model", "large"], folder=str(shop.folder)).task_id
    for model in ("large", "small"):
        task_id = shop.queue.continue_task(task_id, {"prompt": "More."}).task_id
        shop.work(arguments=["--model", model], folder=str(shop.folder))
    assert shop.read("flags").split() == ["--session-id", "--resume", "--session-id"]
    assert "Work." in shop.read("prompt")
    assert "new session" in shop.queue.logs(task_id).output


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(("is_known", "flag"), [(True, "--session-id"), (False, "--resume")])
def test_15_16_the_next_attempt_resumes_if_the_earlier_arguments_are_unknown(shop, is_known, flag):
    task_id = shop.task("", arguments=["--model", "large"], folder=str(shop.folder)).task_id
    for record in () if is_known else shop.home.glob("data/recovery/conversations/*.arguments"):
        record.unlink()
    shop.queue.continue_task(task_id, {"prompt": "More."})
    shop.work(folder=str(shop.folder))
    assert shop.read("flags").split()[-1] == flag


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_new_session_is_told_that_the_task_was_begun(shop):
    shop.task("exit 1", arguments=["--model", "large"], folder=str(shop.folder))
    shop.work("", folder=str(shop.folder))
    assert shop.read("flags").split() == ["--session-id", "--session-id"]
    assert "You have begun with this task before" in shop.read("prompt")


@pytest.mark.release(part="agents")
def test_15_16_follow_ups_of_one_task_share_the_new_session(shop):
    task_id = shop.task("", arguments=["--model", "large"]).task_id
    for text in ("Leave the prices alone.", "Propose two designs.", "Build the second."):
        shop.queue.continue_task(task_id, {"prompt": text})
    shop.work(arguments=["--model", "large"])
    shop.work()
    assert "Leave the prices alone." in shop.read("prompt")
    shop.work()
    assert shop.read("flags").split() == ["--session-id", "--resume", "--session-id", "--resume"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_24_tasks_in_a_folder_use_no_attempts_while_the_check_is_missing(shop):
    options = {"folder": str(shop.folder), "check": "./missing"}
    first = shop.task("", **options)
    shop.send(priority=1)
    shop.work(folder=str(shop.folder))
    shop.work(**options)
    assert shop.queue.task(first.task_id).attempts == 0


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_23_a_task_keeps_its_branch_if_a_reviewer_has_the_same_commit(shop):
    task = shop.task("touch cart; git add cart; git commit -qm Cart; git branch review")
    assert git(shop.folder, "rev-parse", task.result["branch"]).strip() == task.result["commit"]


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("rolls_back", [False, True])
def test_15_23_a_merged_update_of_a_submodule_stays_unless_the_agent_undoes_it(shop, rolls_back):
    git(shop.home / "library", "commit", "-qm", "Newer", "--allow-empty")
    update = shop.task(f"{WITH_SUBMODULE} --remote").result
    rollback = f"{WITH_SUBMODULE}; git -C library checkout -q HEAD~" if rolls_back else ""
    task = shop.task(f"{WITH_SUBMODULE}; git merge -q {update['commit']}; {rollback}", check="true")
    assert task.result["changed_files"] == ([] if rolls_back else ["library"])


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_23_a_submodule_that_could_not_be_fetched_is_no_change(shop):
    git(shop.folder / "library", "commit", "-qm", "Unpushed", "--allow-empty")
    shop.commit(shop.folder)
    assert shop.task(WITH_SUBMODULE, check="true").result["changes"] == "no changes"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_check_of_only_part_of_the_commit_gets_a_warning(shop):
    git(shop.folder, "sparse-checkout", "set", "cart")
    assert "only part of the commit" in shop.queue.logs(shop.task("", check="true").task_id).output


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_locked_worktree_is_kept_for_longer(shop):
    kept = Path(shop.task("touch my.env").result["kept_worktree"])
    git(shop.folder, "worktree", "lock", str(kept))
    os.utime(kept.with_suffix(".kept"), (1, 1))
    shop.task("")
    assert (kept / "my.env").exists()


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_dependencies_beside_a_tracked_package_are_copied_and_relocated(shop, monkeypatch):
    monkeypatch.setenv("CARGO_TARGET_DIR", str(shop.home / "target"))
    install = "mkdir node_modules; touch node_modules/own.js; git add -f node_modules; pwd > node_modules/.modules.yaml"
    task = shop.task(install, check='grep -qx "$PWD" node_modules/.modules.yaml\n[ $CARGO_TARGET_DIR = $PWD/target ]')
    assert task.state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_follow_up_builds_on_the_latest_one(shop):
    plan = shop.task("")

    def follow_up(script, **options):
        task_id = shop.queue.continue_task(plan.task_id, {"prompt": "More."}).task_id
        shop.work(script, **options)
        return shop.queue.task(task_id)

    feature = follow_up("touch feature").result
    git(shop.folder, "branch", "review", feature["commit"])
    assert follow_up("").result["branch"] == feature["branch"]
    git(shop.folder, "branch", "-D", feature["branch"])
    assert follow_up("", check="test -e feature").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_follow_up_waits_for_the_check_of_a_cancelled_one(shop):
    first = shop.task("")
    cancelled, corrected = (shop.queue.continue_task(first.task_id, {"prompt": text}).task_id for text in "ab")
    check = "touch ~/checks; for _ in $(seq 20); do [ -e ~/began ] || sleep 0.1; done"  # Time to get in between.
    worker = threading.Thread(target=shop.work, kwargs={"check": check})
    worker.start()
    wait_for((shop.home / "checks").exists)
    shop.queue.cancel(cancelled)
    shop.work("touch ~/began; sleep 1; touch corrected")  # Time for the other worker to delete the worktree.
    worker.join()
    assert shop.queue.task(corrected).result["changed_files"] == ["corrected"]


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
def test_15_18_the_log_says_what_a_fresh_clone_would_lack(shop, script, words):
    assert words in shop.queue.logs(shop.task(script, check="false").task_id).output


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
def test_15_21_a_done_commit_passes_or_its_worktree_is_kept_and_no_file_is_lost(shop, seed):
    rng = random.Random(seed)
    check = (
        "touch litter; ! rm ~/kill 2>/dev/null || kill -9 $$; for f in $(tail -n +2 README); do cat $f || exit; done"
    )
    task_id = shop.send(max_attempts=3)
    names = []
    while shop.queue.task(task_id).ended_at is None:
        if rng.random() < 0.3:
            (shop.home / "kill").touch()
        new_names = [f"source-{len(names) + number}.py" for number in range(rng.randint(1, 3))]
        names += new_names
        shop.work(random_turn(rng, new_names), check=check)
    task = shop.queue.task(task_id)
    worktree = Path(shop.read("place"))
    if task.state == "done":
        assert worktree.exists() == ("kept_worktree" in task.result)
        assert "litter" not in task.result["changed_files"]
    if not worktree.exists():
        git(shop.home, "clone", "-q", "shop", "fresh")
        git(shop.home / "fresh", "checkout", "-q", task.result["commit"])
        git(shop.home / "fresh", "submodule", "update", "-q", "--init")
        assert subprocess.run(check, shell=True, cwd=shop.home / "fresh", check=False).returncode == 0
    for name in names:
        repositories = [shop.folder, *(link.parent for link in worktree.glob("*/.git"))]
        assert any(worktree.rglob(name)) or any(is_in_a_commit(folder, name) for folder in repositories), name


def follow_up(shop, task, script="touch footer", **options):
    task_id = shop.queue.continue_task(task.task_id, {"prompt": "More."}).task_id
    shop.work(script, **options)
    return shop.queue.task(task_id)


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize("kept_file", ["", "local.env"])
def test_15_21_a_follow_up_has_the_work_that_the_agent_did_on_another_branch(shop, kept_file):
    first = shop.task(f"git switch -qc fix-cart; touch cart {kept_file}")
    assert follow_up(shop, first, check="test -e cart").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_kept_worktree_follows_what_the_user_has_committed_on_the_branch(shop):
    """The user moves a submodule, and commits the file for which the worktree was kept."""
    first = shop.task(f"{WITH_SUBMODULE}; touch cart local.env")
    (shop.home / "library/second").touch()
    shop.commit(shop.home / "library")
    git(shop.folder, "switch", "-q", first.result["branch"])
    git(shop.folder, "submodule", "update", "-q", "--remote")
    (shop.folder / "local.env").touch()
    git(shop.folder, "add", "--force", "local.env")
    shop.commit(shop.folder)
    git(shop.folder, "switch", "-q", "-")
    second = follow_up(shop, first, check="test -e library/second && test -e local.env")
    assert second.result["changed_files"] == ["footer"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_large_ignored_folder_is_named_once(shop):
    result = shop.task("mkdir lib; for n in $(seq 200); do touch lib/$n; done; touch z.env").result
    assert result["uncommitted"] == ["lib", "z.env"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_folder_that_ignores_itself_keeps_its_time(shop):
    script = "mkdir venv; echo '*' > venv/.gitignore; touch -t 202001010000 venv"
    assert shop.task(script, check="test -d venv && test README -nt venv").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_19_the_agent_is_told_of_an_edit_that_no_commit_of_its_submodule_has(shop):
    shop.task(f"{WITH_SUBMODULE}; echo second > library/README", check="grep second library/README")
    shop.work("", check="true")
    assert '"not_in_the_checked_commit": ["library/README"]' in shop.read("prompt")


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_22_a_projects_default_for_pythonpath_applies(shop, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    script = """touch cart.py; echo 'test "${PYTHONPATH:-src}" = src' > check.sh"""
    assert shop.task(script, check="sh check.sh").state == "done"


def test_15_22_a_link_into_the_users_checkout_gets_a_warning(shop):
    (shop.folder / "node_modules").mkdir()
    task = shop.task(f"echo node_modules >> .gitignore; ln -s {shop.folder}/node_modules .", check="true")
    assert "node_modules is a link into your own checkout" in shop.queue.logs(task.task_id).output


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_nested_clone_is_committed_once_its_git_folder_is_gone(shop):
    task = shop.task("git clone -q ~/library web", check="test -e web/README")
    assert task.state == "pending"
    shop.work("rm -rf web/.git", check="test -e web/README")
    assert shop.queue.task(task.task_id).result["changed_files"] == ["web/.gitignore", "web/README"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_file_outside_a_sparse_checkout_is_committed(shop):
    git(shop.folder, "sparse-checkout", "set", "app")
    assert shop.task("mkdir docs; touch docs/cart").result["changed_files"] == ["docs/cart"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_16_a_result_names_the_branch_that_a_follow_up_uses(shop):
    first = shop.task("git switch -qc fix-cart; touch cart")
    git(shop.folder, "switch", "-q", first.result["branch"])
    (shop.folder / "reviewed").touch()
    shop.commit(shop.folder)
    git(shop.folder, "switch", "-q", "-")
    second = follow_up(shop, first, check="test -e cart && test -e reviewed")
    assert second.result["branch"] == first.result["branch"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_an_ignored_folder_is_not_copied_in_part(shop):
    assert shop.task("mkdir -p lib/js/vendor; touch lib/js/vendor/a lib/b", check="test ! -e lib").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_scripts_of_pnpm_point_into_the_checkout(shop):
    script = "mkdir -p node_modules/.bin; echo NODE_PATH=$PWD > node_modules/.bin/jest"
    assert shop.task(script, check='. node_modules/.bin/jest; test "$NODE_PATH" = "$PWD"').state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("operation", "ending"), [("rebase", "git add README; GIT_EDITOR=true git rebase --continue"), ("merge", "")]
)
def test_15_21_the_agent_has_to_finish_a_rebase_or_resolve_a_conflict(shop, operation, ending):
    script = f"""echo theirs > ~/shop/README; git -C ~/shop commit -qam Theirs
        echo ours > README; git commit -qam Ours; touch cart; git add cart; git commit -qm Cart
        git {operation} $(git -C ~/shop rev-parse HEAD)"""
    task = shop.task(script)
    assert task.last_error.startswith("the work cannot be committed")
    shop.work(f"echo both > README; {ending}")
    assert "the work cannot be committed" in shop.read("prompt")
    assert shop.queue.task(task.task_id).result["changed_files"] == ["README", "cart"]


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_the_agent_has_to_end_a_bisection(shop):
    task = shop.task("git bisect start; touch cart")
    assert "bisect is unfinished" in task.last_error
    shop.work("git bisect reset")
    assert shop.queue.task(task.task_id).result["changed_files"] == ["cart"]


@on_sqlite
def test_15_23_the_worker_warns_of_settings_and_folders_that_a_worktree_ignores(shop, caplog):
    def warnings(folder):
        caplog.clear()
        AgentHandler(shop.queue, "claude", repository=str(folder))
        return caplog.text

    settings = shop.folder / ".claude/settings.json"
    settings.parent.mkdir()
    settings.write_text("{}")
    assert "settings.json is not committed" in warnings(shop.folder)
    shop.commit(shop.folder)
    assert not warnings(shop.folder)
    assert "in the repository root" in warnings(settings.parent)
    settings.write_text('{"permissions": {}}')
    assert "settings.json is not committed" in warnings(shop.folder)


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_21_a_person_may_commit_on_the_branch_in_a_kept_worktree(shop):
    first = shop.task("touch cart local.env")
    kept = Path(first.result["kept_worktree"])
    git(kept, "switch", "-q", first.result["branch"])
    (kept / "reviewed").touch()
    shop.commit(kept)
    assert follow_up(shop, first, check="test -e reviewed").state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_worker_commits_only_to_the_tasks_branch_and_a_failure_names_it(shop):
    git(shop.folder, "branch", "release")
    assert "on the branch recovery/" in shop.task("git switch -q release; touch cart", check="false").last_error
    git(shop.folder, "switch", "-q", "release")
    assert not (shop.folder / "cart").exists()


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_the_checkout_has_a_short_path_and_its_own_turborepo_cache(shop):
    check = """test $(pwd | wc -c) -le $(wc -c < ~/place)
        test "$(dirname "$TURBO_CACHE_DIR")" = "$(dirname "$PWD")" """
    assert shop.task("", check=check).state == "done"


@on_sqlite
@pytest.mark.release(part="agents")
def test_15_18_a_check_that_writes_to_dev_stderr_keeps_its_output(shop):
    assert "first\nsecond" in shop.task("", check="echo first; echo second > /dev/stderr; false").last_error


@on_sqlite
@pytest.mark.release(part="agents")
def test_an_agent_of_an_embedded_worker_gets_no_token(shop, monkeypatch):
    monkeypatch.setenv("RECOVERY_TOKEN", "hunter2")
    shop.task("env > ~/environment")
    assert "hunter2" not in shop.read("environment")


@pytest.mark.release(part="agents")
def test_a_task_leaves_the_users_unreachable_worktree_registered(shop):
    git(shop.folder, "worktree", "add", "-q", "--detach", "../mine")
    (shop.home / "mine").rename(shop.home / "unmounted")
    assert shop.task("echo second > README").state == "done"
    assert (shop.folder / ".git/worktrees/mine").exists()


@pytest.mark.release(part="agents")
def test_a_merge_that_changes_no_file_is_committed(shop):
    merge = "git merge --no-commit --no-ff $(git commit-tree -p HEAD -m Other 'HEAD^{tree}')"
    assert git(shop.folder, "rev-list", "--merges", shop.task(merge).result["commit"])


@pytest.mark.release(part="agents")
def test_a_prompt_attaches_no_file_from_outside_the_project(shop):
    outside = ["@~/a", "@/etc/b", "@src/../../c", '@"/d e"']
    inside = 'me@/host @src/app.py @property "@/lib"'
    shop.queue.send("default", {"prompt": " ".join([*outside, inside])})
    shop.work("true", instructions="Follow @~/rules.md")
    for text in (*(f"\\{mention}" for mention in outside), inside, "Follow @~/rules.md"):
        assert text in shop.read("prompt")


@pytest.mark.release(part="agents")
def test_a_missing_settings_file_costs_no_attempt(shop):
    task = shop.task("echo 'Error: Settings file not found: missing.json'; exit 1")
    assert (task.state, task.attempts) == ("pending", 0)


@pytest.mark.slow
@on_sqlite
def test_an_agent_has_its_own_pwd_and_no_background_tasks_and_is_told_not_to_stash(shop):
    shop.task('cat /proc/$$/environ > "$HOME/environment"')
    variables = set(shop.read("environment").split("\0"))
    assert {f"PWD={shop.read('place')}", "CLAUDE_CODE_DISABLE_BACKGROUND_TASKS=1"} <= variables
    assert "git stash" in shop.read("prompt")


@pytest.mark.slow
@on_sqlite
def test_old_runs_are_deleted_without_holding_up_a_task(shop, monkeypatch):
    old = runs_folder() / "old"
    old.mkdir(parents=True)
    os.utime(old, (1, 1))
    may_delete = threading.Event()
    remove = shutil.rmtree

    def remove_slowly(folder, **options):
        assert folder != old or may_delete.wait(20)
        remove(folder, **options)

    monkeypatch.setattr(shutil, "rmtree", remove_slowly)
    assert shop.task("").state == "done"
    may_delete.set()
    wait_for(lambda: not old.exists())
