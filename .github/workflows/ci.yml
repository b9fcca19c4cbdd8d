name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 5 * * 1" # all tests; new advisories also appear without a commit

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/setup-go@v6
        with: { go-version: "1.26", check-latest: true, cache: false }
      # Docker is installed on the runner. Its firewall policy would drop the traffic between the test hosts.
      - run: sudo iptables --policy FORWARD ACCEPT
      - if: github.ref_type != 'tag' && github.event_name != 'schedule'
        run: sudo env "PATH=$PATH" make test lint
      - if: github.ref_type == 'tag' || github.event_name == 'schedule'
        run: sudo env "PATH=$PATH" .ci/run full

  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/setup-go@v6
        with: { go-version: "1.26", check-latest: true }
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./...

  release:
    if: github.ref_type == 'tag'
    needs: [test, govulncheck]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/setup-go@v6
        with: { go-version: "1.26", check-latest: true, cache: false }
      - run: make release
      - name: Draft the release, with its section of the changelog
        run: |
          version=${GITHUB_REF_NAME#v}
          test -f "dist/tf-hosts_${version}_linux_amd64.tar.gz" # the tag is the version of the program
          awk -v version="$version" '$1 == "##" { wanted = $2 == version; next } wanted' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" >"$RUNNER_TEMP/notes.md"
          case $version in *-*) prerelease=true ;; *) prerelease=false ;; esac
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --prerelease="$prerelease" --notes-file "$RUNNER_TEMP/notes.md" dist/*
        env:
          GH_TOKEN: ${{ github.token }}
