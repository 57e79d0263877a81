# The site, which Zensical builds. `make docs` first copies the pages to build/docs under their own paths, so that the
# same links work on the site and in a checkout.
site_name: recovery
docs_dir: build/docs
site_dir: site
theme:
  font: false
  features: [navigation.sections, navigation.footer, content.code.copy, search.highlight]
markdown_extensions:
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
nav:
  - Home: README.md
  - Start:
      - Tutorial: docs/tutorial.md
      - docs/concepts.md
      - examples/README.md
      - docs/tasks/celery.md
      - docs/tasks/job-table.md
  - Database:
      - docs/database/choose.md
      - docs/database/migrate.md
      - docs/database/repositories.md
      - docs/database/sqlalchemy.md
      - docs/database/broker.md
      - docs/database/benchmarks.md
  - Tasks:
      - docs/tasks/send.md
      - docs/tasks/handlers.md
      - docs/tasks/workers.md
      - docs/tasks/speed.md
      - docs/tasks/batches.md
      - docs/tasks/long-jobs.md
      - docs/tasks/live-progress.md
      - docs/tasks/limits.md
      - docs/tasks/secrets.md
      - docs/tasks/workflows.md
      - docs/tasks/testing.md
  - Integrations:
      - docs/integrations/service.md
      - docs/integrations/webhooks.md
      - docs/integrations/customer-webhooks.md
      - docs/integrations/python-agents.md
      - docs/integrations/agents.md
      - docs/integrations/worktrees.md
  - Operations:
      - docs/operations/deploy.md
      - docs/operations/windows.md
      - Team file: docs/operations/team-file.md
      - docs/operations/backup.md
      - docs/operations/troubleshooting.md
  - Reference:
      - Python: docs/reference/python.md
      - Command: docs/reference/cli.md
      - HTTP: docs/reference/http.md
      - Tables: docs/reference/tables.md
      - Contract: docs/reference/contract.md
      - docs/reference/edge-cases.md
      - docs/reference/connections.md
      - docs/reference/monitoring.md
      - docs/reference/equivalents.md
      - docs/reference/coding-agents.md
      - docs/reference/benchmark-scenarios.md
      - docs/reference/fault-tests.md
  - Internals:
      - docs/internals/follow-a-task.md
      - docs/internals/architecture.md
      - docs/internals/guarantees.md
      - CONTRIBUTING.md
      - CHANGELOG.md
