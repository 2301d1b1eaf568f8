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
      - Installation: docs/install.md
      - Tutorial: docs/tutorial.md
      - Concepts: docs/concepts.md
      - When to choose Snakepit: docs/choosing.md
  - Build:
      - The Python package: python/README.md
      - Sessions: docs/sessions.md
      - Tools and retries: docs/tools.md
      - Jobs: docs/jobs.md
      - Testing: docs/testing.md
      - A web service: docs/web-service.md
      - Frameworks for agents: docs/frameworks.md
      - HTTP API: docs/http.md
      - MCP: docs/mcp.md
      - An example agent: python/examples/agent/README.md
      - Tools of other processes: docs/offers.md
      - The console: docs/console.md
  - Operate:
      - Servers, containers and proxies: docs/remote.md
      - Nodes and members: docs/cluster.md
      - Pools of workers: docs/pools.md
      - Security and users: docs/security.md
      - Backup and restore: docs/backup.md
      - Upgrades: docs/upgrade.md
      - What to do in each situation: docs/operating.md
      - Auditing the log: docs/evidence.md
      - Data that can be erased: docs/sealed.md
  - Reference:
      - Commands: docs/cli.md
      - Conventions of commands: docs/commands.md
      - Python API: docs/python-api.md
      - Settings and limits: docs/settings.md
      - Errors: docs/errors.md
      - gRPC API: docs/bridge.md
      - Worker protocol: docs/worker-protocol.md
      - Values and types: docs/values.md
      - Metrics and health checks: docs/metrics.md
      - Telemetry: docs/telemetry.md
      - Format of the log: docs/evidence-format.md
      - Snakepit for Elixir: docs/compatibility.md
      - Benchmarks: docs/benchmarks.md
  - Project:
      - Design: docs/design.md
      - Architecture: ARCHITECTURE.md
      - Contributing: CONTRIBUTING.md
      - Recordings of earlier releases: cluster-tests/earlier/README.md
      - Changelog: CHANGELOG.md
