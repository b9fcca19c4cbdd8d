# The website of the documentation: make docs
site_name: tf-hosts
docs_dir: docs
site_dir: site
strict: true # a broken link is an error
use_directory_urls: false # the pages also work as files
theme:
  name: material
  font: false # nothing comes from another server
  features:
    - navigation.sections
    - navigation.top
    - navigation.footer
extra_css:
  - site.css
# In the order of use. TestLinks requires every page, except those that reference/provider/README.md lists.
nav:
  - Overview: README.md
  - Start:
      - how-to/install.md
      - tutorial/first-deploy.md
      - how-to/your-flake.md
      - how-to/from-nixos-rebuild.md
      - how-to/from-colmena.md
      - how-to/from-opentofu.md
      - how-to/from-ansible.md
  - Every day:
      - how-to/some-nodes.md
      - how-to/rollouts.md
      - how-to/laptops.md
      - how-to/look-at-hosts.md
      - how-to/health-checks.md
      - how-to/reboots.md
      - how-to/secrets.md
      - how-to/connect.md
      - how-to/nix.md
      - how-to/failed-deploy.md
      - how-to/production-is-broken.md
      - how-to/destroy.md
  - In a team:
      - how-to/state.md
      - how-to/state-server.md
      - tutorial/first-fleet.md
      - how-to/encrypt-state.md
      - how-to/fix-state.md
      - how-to/ci.md
  - New machines:
      - how-to/machines.md
      - how-to/install-nixos.md
      - how-to/clouds.md
  - Hosts without NixOS:
      - how-to/web-server.md
      - how-to/circuit-recipes.md
      - how-to/roll-out-circuits.md
      - how-to/manage-circuit-hosts.md
      - how-to/modules.md
      - how-to/pass.md
  - Reference:
      - reference/cli.md
      - reference/setup.md
      - reference/environment.md
      - reference/root-module.md
      - reference/machines.md
      - reference/working-dir.md
      - reference/output.md
      - reference/exit-codes.md
      - reference/verdicts.md
      - reference/events.md
      - reference/circuits.md
      - reference/provider/README.md
      - reference/nix.md
      - reference/nixos-modules.md
      - reference/http-api.md
      - reference/upgrades.md
  - How it works:
      - explanation/relay.md
      - explanation/copy.md
      - explanation/guard.md
      - explanation/boot-guard.md
      - explanation/circuit-guard.md
      - explanation/bootstrap.md
      - explanation/security.md
      - explanation/limits.md
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } } # as GitHub does
