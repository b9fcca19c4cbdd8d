# Few linters, each of which finds bugs. To ignore an error, assign it to _ and give the reason.
version: "2"

run:
  relative-path-mode: cfg
  build-tags: [vm, vmall]

linters:
  default: none
  enable:
    - bodyclose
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
    errcheck:
      exclude-functions:
        # A server can do nothing about a client that is gone.
        - (net/http.ResponseWriter).Write
        - io.WriteString(net/http.ResponseWriter)
        # Closing these loses no data.
        - (net.Conn).Close
        - (io.ReadCloser).Close
  exclusions:
    rules:
      # Mains print and exit. The launcher is the main of its process.
      - path: ^(cmd|tools|internal/tofu/launcher|internal/testbed/fleettest/demo|nix/testing/external)/
        linters: [forbidigo]
      # TestMain exits, and a test binary that plays the program does too.
      - path: _test\.go$
        text: os\.Exit
        linters: [forbidigo]
      # The error of a deferred cleanup has nowhere to go. Files that matter are closed in line, or by internal/durable.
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
