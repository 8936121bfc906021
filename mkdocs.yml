# `make docs` builds this website. Paths are relative to the repository: see docs/site_hooks.py.
site_name: peerdisco
site_dir: build/site
hooks: [docs/site_hooks.py]
use_directory_urls: false

# A broken link, a broken anchor or a page that is missing from `nav` fails the build.
strict: true
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /docs/decisions/0*.md
  /peerdisco/*/README.md
  /peerdisco/node/*/README.md
  /peerdisco/dataset/query/README.md
  /deploy/README.md

theme:
  name: readthedocs
  highlightjs: false  # It would be loaded from another server.
  navigation_depth: 2

markdown_extensions:
  - toc:
      permalink: true

nav:
  - Home: README.md
  - Tutorial: docs/tutorial.md
  - Contents: docs/README.md
  - Jobs and functions:
      - docs/jobs.md
      - docs/how-jobs-run.md
      - docs/functions.md
      - docs/paid-calls.md
      - docs/models.md
      - docs/search-engine.md
      - docs/pipelines.md
      - docs/reuse.md
      - docs/packages.md
      - docs/secrets.md
      - docs/resources.md
      - docs/ddfs.md
      - docs/failures-and-scheduling.md
  - Tables:
      - docs/datasets.md
      - docs/sql.md
      - docs/keeping-tables.md
      - docs/databases.md
      - docs/other-sources.md
  - Programs and schedules:
      - docs/programs.md
      - docs/schedules.md
      - docs/nightly-report.md
      - docs/simulate-jobs.md
  - Compatibility:
      - docs/from-disco.md
      - docs/shell-commands.md
      - docs/worker-protocol.md
      - docs/windows.md
  - Running a cluster:
      - docs/deploy.md
      - docs/cloud.md
      - docs/operations.md
      - docs/web.md
      - docs/security.md
      - docs/monitoring.md
      - docs/backup.md
      - docs/recovery.md
      - docs/scale.md
  - Reference:
      - docs/reference/access.md
      - docs/reference/backups.md
      - docs/reference/call-errors.md
      - docs/reference/call-limits.md
      - docs/reference/map-and-executor.md
      - docs/reference/tested.md
      - docs/reference/commands.md
      - docs/reference/csv.md
      - docs/reference/databases.md
      - docs/reference/dataset-methods.md
      - docs/reference/datasets.md
      - docs/reference/overlapping-steps.md
      - docs/reference/plans.md
      - docs/reference/deployment.md
      - docs/reference/disco-differences.md
      - docs/reference/environment.md
      - docs/reference/excel.md
      - docs/reference/web-archives.md
      - docs/reference/function-rules.md
      - docs/reference/inputs.md
      - docs/reference/job-options.md
      - docs/reference/job-simulation.md
      - docs/reference/limits.md
      - docs/reference/metrics.md
      - docs/reference/nodes.md
      - docs/reference/outputs.md
      - docs/reference/package-rules.md
      - docs/reference/web-ui.md
      - docs/reference/python.md
      - docs/reference/reuse-rules.md
      - docs/reference/schedule-rules.md
      - docs/reference/scheduling.md
      - docs/reference/settings.md
      - docs/reference/shell-jobs.md
      - docs/reference/stages.md
      - docs/reference/storage.md
      - docs/reference/table-writes.md
      - docs/reference/tables.md
      - docs/reference/types.md
      - docs/reference/rest-api.md
      - docs/reference/disco-rest-api.md
  - Development:
      - CONTRIBUTING.md
      - SECURITY.md
      - docs/architecture.md
      - docs/reliability.md
      - docs/decisions/README.md
      - peerdisco/README.md
      - gossip/README.md
      - election/README.md
      - dht_storage/README.md
      - webui/README.md
      - common/README.md
      - simulations/README.md
      - simulations/RULES.md
  - Benchmarks: benchmarks/README.md
  - Changelog: CHANGELOG.md
