# Few linters, each of which finds bugs. The depguard rules are the arrows of the layout in CONTRIBUTING.md.
version: "2"

run:
  relative-path-mode: cfg

linters:
  default: none
  enable:
    - bodyclose
    - depguard
    - errcheck
    - errorlint
    - forbidigo
    - govet
    - ineffassign
    - nolintlint
    - staticcheck
    - unused
  settings:
    staticcheck:
      checks: [all]
    nolintlint:
      require-explanation: true
      require-specific: true
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^os\.Exit$
          msg: only main exits; return an error that knows its exit code (tfhosts.ExitError)
        - pattern: ^fmt\.Print(|f|ln)$
          msg: libraries do not print; take a func(tfhosts.Event)
        - pattern: ^log\..*$
          pkg: ^log$
          msg: libraries do not log to a global; take a *slog.Logger
        - pattern: ^slog\.SetDefault$
          msg: the default logger is not ours to change
    depguard:
      # These rules are for the program; tests may import what they need. Where a rule has an "allow" list, the
      # package may import nothing else of this module.
      rules:
        # No process and no connection.
        root:
          list-mode: strict
          files:
            - "${base-path}/*.go"
            - "!$test"
          allow:
            - $gostd
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: the root package has the shared types and uses only the standard library
        api:
          list-mode: strict
          files:
            - "**/backend/api/*.go"
            - "!$test"
          allow:
            - $gostd
            - fediversity.eu/tf-hosts$
            - github.com/tidwall/gjson
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: the wire types need only the shared types
        tfgen:
          list-mode: lax
          files:
            - "**/tfgen/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/internal/lines
            - fediversity.eu/tf-hosts/internal/circuit
            - fediversity.eu/tf-hosts/tfgen
            - fediversity.eu/tf-hosts/internal/tofu
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: this package must be testable without a file, a process or a connection
        circuit:
          list-mode: lax
          files:
            - "${base-path}/circuit/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: this package must be testable without a file, a process or a connection
        setup:
          list-mode: lax
          files:
            - "**/setup/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/backend/api
            - fediversity.eu/tf-hosts/internal/durable
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: reading a setup needs no process and no connection
        # The lower half: one technology each.
        durable:
          list-mode: lax
          files:
            - "**/backend/durable/**"
            - "!$test"
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: writing files safely needs no other package
        client:
          list-mode: lax
          files:
            - "**/backend/client/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/backend/api
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        relay:
          list-mode: lax
          files:
            - "**/backend/relay/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/backend/api
            - fediversity.eu/tf-hosts/backend/client
            - fediversity.eu/tf-hosts/internal/durable
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        store:
          list-mode: lax
          files:
            - "**/backend/store/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/backend/api
            - fediversity.eu/tf-hosts/internal/durable
            - fediversity.eu/tf-hosts/backend/store
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        server:
          list-mode: lax
          files:
            - "**/backend/server/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/backend/api
            - fediversity.eu/tf-hosts/backend/store
            - fediversity.eu/tf-hosts/internal/durable
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        remote:
          list-mode: lax
          files:
            - "**/remote/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/internal/durable
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        steps:
          list-mode: lax
          files:
            - "${base-path}/steps/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/internal/circuit
            - fediversity.eu/tf-hosts/internal/remote
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        tofu:
          list-mode: lax
          files:
            - "**/internal/tofu/**"
            - "!$test"
            - "!**/tofutest/**"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/internal/lines
            - fediversity.eu/tf-hosts/internal/tofu
            - fediversity.eu/tf-hosts/internal/durable
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        nix:
          list-mode: lax
          files:
            - "**/internal/nix/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/internal/lines
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: each package handles one technology; bootstrap and runner combine them
        # The upper half: a package may import anything that stands below it in the drawing of CONTRIBUTING.
        top:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!$test"
            - "!${base-path}/cmd/**"
          deny:
            - pkg: fediversity.eu/tf-hosts/internal/terminal
              desc: only cmd talks to the terminal; send events
            - pkg: fediversity.eu/tf-hosts/internal/doctor
              desc: only cmd uses the doctor
            - pkg: fediversity.eu/tf-hosts/bootstrap/groups
              desc: only cmd runs a verb for all groups
        bootstrap:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!$test"
            - "!${base-path}/cmd/**"
            - "!${base-path}/doctor/**"
            - "!${base-path}/bootstrap/groups/**"
          deny:
            - pkg: fediversity.eu/tf-hosts/bootstrap$
              desc: the run of a verb uses the other packages; they do not know it
        state:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!$test"
            - "!${base-path}/cmd/**"
            - "!${base-path}/doctor/**"
            - "!${base-path}/bootstrap/**"
          deny:
            - pkg: fediversity.eu/tf-hosts/bootstrap
              desc: the work on hosts does not need the state or the working directory
        workdir:
          list-mode: lax
          files:
            - "${base-path}/bootstrap/workdir/**"
            - "${base-path}/bootstrap/state/**"
            - "!$test"
          deny:
            - pkg: fediversity.eu/tf-hosts/internal/provider
              desc: the state does not depend on the work on hosts
            - pkg: fediversity.eu/tf-hosts/runner
              desc: the state does not depend on the work on hosts
            - pkg: fediversity.eu/tf-hosts/internal/steps
              desc: the state does not depend on the work on hosts
            - pkg: fediversity.eu/tf-hosts/internal/remote
              desc: the state does not depend on the work on hosts
        provider:
          list-mode: lax
          files:
            - "${base-path}/provider/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/internal/durable
            - fediversity.eu/tf-hosts/internal/steps
            - fediversity.eu/tf-hosts/internal/remote
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: the provider translates between OpenTofu's protocol and package steps
        runner:
          list-mode: lax
          files:
            - "${base-path}/runner/**"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
            - fediversity.eu/tf-hosts/runner
            - fediversity.eu/tf-hosts/internal/remote
            - fediversity.eu/tf-hosts/internal/nix
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: the deploy of a node needs a connection and Nix, and no state
        fleettest:
          list-mode: lax
          files:
            - "**/internal/fleettest/*.go"
            - "!$test"
          allow:
            - fediversity.eu/tf-hosts$
          deny:
            - pkg: fediversity.eu/tf-hosts
              desc: the hosts of a test know nothing of what is tested on them
        fleettest-in-tests:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!$test"
            - "!${base-path}/tools/**"
            - "!**/internal/fleettest/**"
          deny:
            - pkg: fediversity.eu/tf-hosts/internal/fleettest
              desc: hosts are booted by tests and tools, never by the program
        mains:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/cmd/**"
          deny:
            - pkg: fediversity.eu/tf-hosts/cmd
              desc: nobody imports a main
            - pkg: fediversity.eu/tf-hosts/tools
              desc: nobody imports a tool
        # One third-party library, one owner: its quirks are known in one place.
        owner-ssh:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/remote/**"
          deny:
            - pkg: golang.org/x/crypto/ssh
              desc: remote owns SSH; ask it for a connection
            - pkg: github.com/kevinburke/ssh_config
              desc: remote owns SSH; ask it for a connection
            - pkg: github.com/skeema/knownhosts
              desc: remote owns SSH; ask it for a connection
        owner-tofu:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/internal/tofu/**"
          deny:
            - pkg: github.com/hashicorp/terraform-json
              desc: internal/tofu is the only package that runs tofu
            - pkg: github.com/hashicorp/hc-install
              desc: internal/tofu is the only package that runs tofu
            - pkg: github.com/opentofu/tofudl
              desc: internal/tofu is the only package that runs tofu
        owner-cobra:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/cmd/**"
          deny:
            - pkg: github.com/spf13/cobra
              desc: cmd owns the command line
            - pkg: github.com/spf13/pflag
              desc: cmd owns the command line
        owner-hcl:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/circuit/**"
          deny:
            - pkg: github.com/hashicorp/hcl
              desc: circuit owns the language
        owner-jsonschema:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/setup/**"
          deny:
            - pkg: github.com/santhosh-tekuri/jsonschema
              desc: setup owns the schema
        owner-retryablehttp:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/backend/client/**"
          deny:
            - pkg: github.com/hashicorp/go-retryablehttp
              desc: backend/client owns retries over HTTP
        owner-plugin:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!${base-path}/provider/**"
            - "!${base-path}/nix/testing/external/**" # a provider that tests need
          deny:
            - pkg: github.com/hashicorp/terraform-plugin-framework
              desc: provider owns OpenTofu's plugin protocol
            - pkg: github.com/hashicorp/terraform-plugin-go
              desc: provider owns OpenTofu's plugin protocol
            - pkg: github.com/hashicorp/go-plugin
              desc: provider owns OpenTofu's plugin protocol
            - pkg: github.com/hashicorp/go-hclog
              desc: provider owns OpenTofu's plugin protocol
        test-libraries:
          list-mode: lax
          files:
            - "${base-path}/**"
            - "!$test"
            - "!**/storetest/**"
          deny:
            - pkg: github.com/google/go-cmp
              desc: a library for tests alone
            - pkg: pgregory.net/rapid
              desc: a library for tests alone
            - pkg: github.com/rogpeppe/go-internal/testscript
              desc: a library for tests alone
  exclusions:
    rules:
      # Mains print and exit.
      - path: ^(cmd|tools|internal/fleettest/demo)/
        linters: [forbidigo]
      # TestMain exits, and a test binary that plays the program does too.
      - path: _test\.go$
        text: os\.Exit
        linters: [forbidigo]
      # The error of a deferred cleanup has nowhere to go. Files that matter are closed in line, or by backend/durable.
      - source: ^\s*defer |t\.Cleanup\(func\(\) \{ \w+\.Close\(\) \}\)
        linters: [errcheck]

formatters:
  enable: [gofumpt]
  settings:
    gofumpt:
      module-path: fediversity.eu/tf-hosts

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
