# The manual as a site. scripts/site builds or serves it.
site_name: Snakepit
site_description: Run Python functions with state that survives crashes
site_dir: target/site
# The site has the folders of the repository, so that the same links work in both. The hook adds the pages outside docs/.
hooks: [scripts/lib/site_pages.py]
use_directory_urls: false
watch: [README.md, ARCHITECTURE.md, CONTRIBUTING.md, CHANGELOG.md, python/README.md, proto]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
# Only contributors need the list of recordings.
not_in_nav: |
  /cluster-tests/earlier/README.md

theme:
  name: material
  # Readers' browsers must send no request to another host.
  font: false
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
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
  - pymdownx.superfences:
      custom_fences:
        - { name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format "" }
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
      - When to use Snakepit: docs/start/choosing.md
      - Coming from Celery, Temporal or DBOS: docs/start/coming-from.md
  - Guides:
      - Basics:
          - Python package: python/README.md
          - Projects: docs/guides/projects.md
          - Sessions: docs/guides/sessions.md
          - Tools: docs/guides/tools.md
          - Testing: docs/guides/testing.md
          - Deploy your code: docs/guides/deploy.md
      - Background work:
          - Jobs: docs/guides/jobs.md
          - Workflows: docs/guides/workflows.md
          - Schedules: docs/guides/schedules.md
          - Stream, stop and watch jobs: docs/guides/streaming.md
          - Recipes: docs/guides/recipes.md
      - Applications:
          - Build a web service: docs/guides/web-service.md
          - Serve a model: docs/guides/models.md
          - Build an agent: docs/guides/agents.md
          - Other agent frameworks: docs/guides/frameworks.md
          - Serve several tenants: docs/guides/tenants.md
          - Example agent: python/examples/agent/README.md
          - Example agent as a workflow: python/examples/workflow_agent/README.md
          - Example chat: python/examples/chat/README.md
      - Clients:
          - HTTP API: docs/guides/http.md
          - MCP: docs/guides/mcp.md
          - Web console: docs/guides/console.md
  - Operations:
      - Deployment: docs/operations/remote.md
      - Membership and failover: docs/operations/cluster.md
      - Worker pools: docs/operations/pools.md
      - Your own workers: docs/guides/capacity.md
      - Security: docs/operations/security.md
      - Backup and restore: docs/operations/backup.md
      - Upgrades: docs/operations/upgrade.md
      - Capacity planning: docs/operations/capacity.md
      - Runbooks: docs/operations/operating.md
      - Audit: docs/operations/evidence.md
      - Erase data: docs/operations/erase.md
  - Reference:
      - CLI and configuration:
          - Commands: docs/reference/cli.md
          - CLI conventions: docs/reference/commands.md
          - Node settings: docs/reference/settings.md
      - APIs:
          - Python API: docs/reference/python-api.md
          - Errors: docs/reference/errors.md
          - Snakepit for Elixir: docs/reference/compatibility.md
      - Values:
          - Python values: docs/reference/values.md
          - JSON values and variable types: docs/reference/encoding.md
      - Monitoring and performance:
          - Metrics and health checks: docs/reference/metrics.md
          - Telemetry and tracing: docs/reference/telemetry.md
          - Benchmarks: docs/reference/benchmarks.md
  - Specifications:
      - gRPC API: proto/bridge.md
      - Wire format: proto/wire-format.md
      - Worker protocol: proto/worker-protocol.md
      - Event log format: proto/evidence-format.md
      - Backup format: proto/backup-format.md
  - Project:
      - Architecture: ARCHITECTURE.md
      - Design decisions: docs/project/design.md
      - Contributing: CONTRIBUTING.md
      - Security policy: SECURITY.md
      - Changelog: CHANGELOG.md
