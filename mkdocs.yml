# The manual as a site. scripts/site builds or serves it.
site_name: Snakepit
site_description: Durable sessions for Python workers
site_dir: target/site
# The site has the folders of the repository, so that the same links work in both. The hook adds the pages outside docs/.
hooks: [scripts/lib/site_pages.py]
use_directory_urls: false
watch: [README.md, ARCHITECTURE.md, CONTRIBUTING.md, CHANGELOG.md, python/README.md]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  # Readers' browsers must send no request to another host.
  font: false
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default, primary: teal }
    - { media: "(prefers-color-scheme: dark)", scheme: slate, primary: teal }
extra:
  generator: false
extra_css: [docs/site.css]
extra_javascript: [docs/site.js]

plugins:
  # Also split names such as `limits.value_bytes_max`, so that a search finds their parts.
  - search: { separator: '[\s\-.,:=/()$]+' }

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

nav:
  - Start:
      - Overview: README.md
      - Installation: docs/start/install.md
      - Tutorial: docs/start/tutorial.md
      - Concepts: docs/start/concepts.md
      - When to choose Snakepit: docs/start/choosing.md
  - Build:
      - The Python package: python/README.md
      - Sessions: docs/guides/sessions.md
      - Tools and retries: docs/guides/tools.md
      - Jobs: docs/guides/jobs.md
      - Testing: docs/guides/testing.md
      - A web service: docs/guides/web-service.md
      - Frameworks for agents: docs/guides/frameworks.md
      - HTTP API: docs/guides/http.md
      - MCP: docs/guides/mcp.md
      - An example agent: python/examples/agent/README.md
      - Tools of other processes: docs/guides/offers.md
      - The console: docs/guides/console.md
  - Operate:
      - Servers, containers and proxies: docs/operations/remote.md
      - Nodes and members: docs/operations/cluster.md
      - Pools of workers: docs/operations/pools.md
      - Security and users: docs/operations/security.md
      - Backup and restore: docs/operations/backup.md
      - Upgrades: docs/operations/upgrade.md
      - What to do in each situation: docs/operations/operating.md
      - Auditing the log: docs/operations/evidence.md
      - Data that can be erased: docs/operations/sealed.md
  - Reference:
      - Commands: docs/reference/cli.md
      - Conventions of commands: docs/reference/commands.md
      - Python API: docs/reference/python-api.md
      - Settings and limits: docs/reference/settings.md
      - Errors: docs/reference/errors.md
      - gRPC API: docs/reference/bridge.md
      - Worker protocol: docs/reference/worker-protocol.md
      - Values and types: docs/reference/values.md
      - Metrics and health checks: docs/reference/metrics.md
      - Telemetry: docs/reference/telemetry.md
      - Format of the log: docs/reference/evidence-format.md
      - Snakepit for Elixir: docs/reference/compatibility.md
      - Benchmarks: docs/reference/benchmarks.md
  - Project:
      - Design: docs/project/design.md
      - Architecture: ARCHITECTURE.md
      - Contributing: CONTRIBUTING.md
      - Recordings of earlier releases: cluster-tests/earlier/README.md
      - Changelog: CHANGELOG.md
