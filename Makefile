# Everybody can start with "make demo" and "make test". Both first install what they need.
.DEFAULT_GOAL := help
.PHONY: help build release deps test test-slow test-vm test-race test-nix test-nixos unit demo fleet docs pictures macos lint bench update clean clean-cache

# As root, the tests on real hosts must run: if something is missing, they fail instead of being skipped.
HOSTS := $(if $(filter 0,$(shell id -u)),1,0)
# More flags for go test: make test TESTFLAGS=-v
TESTFLAGS ?=
# "make test-vm VMTAGS=vm,vmall" also runs the cases that CI has no time for.
VMTAGS ?= vm
# The tests use the options of the releases, so they share compiled packages with the program and with other clones.
export CGO_ENABLED ?= 0
export GOFLAGS := $(shell go env GOFLAGS) -trimpath
# The tests sync many small files, which is much quicker in memory. They need less than 4 GB there.
# Do not set GOTMPDIR: t.TempDir prefers it to TMPDIR.
test test-slow test-vm test-race test-nix unit: export TMPDIR := $(shell if ! grep -q ' /dev/shm .*noexec' /proc/mounts && \
	[ "$$(df -Pk /dev/shm | awk 'END { print $$4 }')" -gt 4000000 ]; then echo /dev/shm; else echo "$${TMPDIR:-/tmp}"; fi 2>/dev/null)
# Without -buildvcs=false, a clone, a worktree and an archive of one commit would give different binaries.
BUILD := go build -buildvcs=false -ldflags "-s -w"
# "make test-slow" runs the tests that match this pattern, and "make test" runs all others.
SLOW := ^TestSlow|OnEachHost$$/^(bookworm|busybox)$$
CORES := $(shell getconf _NPROCESSORS_ONLN)
# Tests often wait, so run more of them than there are cores. "make test" runs the whole go vet, so go test runs none.
TEST = tools/times tests $@ -vet=off -p $$(($(CORES) + 1)) -parallel $$(($(CORES) + 2)) -timeout 60m
test test-slow: export TF_HOSTS_REQUIRE_HOSTS := $(HOSTS)
# The longest packages come first.
PACKAGES := ./cmd/tf-hosts ./bootstrap ./runner ./internal/circuit/steps ./nix ./internal/circuit/provider ./internal/nix ./...
# Of the slow tests, those of bootstrap wait least, so they keep all cores busy until the end.
# A package without slow tests is not even linked.
test-slow: PACKAGES = ./cmd/tf-hosts ./runner ./internal/circuit/steps ./nix ./internal/circuit/provider ./internal/tofu ./bootstrap \
	$(sort $(patsubst %/,./%,$(dir $(shell git grep -lE --untracked '^func Test(Slow|.*OnEachHost)' -- '*_test.go'))))
# These packages assemble scripts for hosts.
SCRIPTED := ./internal/circuit/steps ./runner ./runner/guard

help: ## Show the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## Build ./tf-hosts
	$(BUILD) -o tf-hosts ./cmd/tf-hosts

release: LICENSE ## Build ./dist: archives for Linux and macOS with man pages, completions and licences
	@tools/release $< $(BUILD)

deps: ## Install what is missing: Debian packages, OpenTofu, the base image of the hosts
	@tools/deps

test: ## Test every feature, also on real hosts; needs root and apt
	@tools/times begin
	@tools/times part deps tools/deps tests
	@tools/times part vet go vet $(PACKAGES)
	@files=$$(git ls-files -co --exclude-standard '*.go' | xargs gofmt -l); \
	if [ -n "$$files" ]; then echo "not formatted by gofmt: $$files" >&2; exit 1; fi
	@$(TEST) -skip '$(SLOW)' $(TESTFLAGS) $(PACKAGES); code=$$?; tools/times report; exit $$code

test-slow: ## Run the remaining tests: kill walks, fault matrices, large inputs, other distributions
	@tools/times part deps-slow tools/deps slow
	@# The first package is half of the work, so it gets half of the tests that run at once.
	@$(TEST) -p 2 -parallel $$(($(CORES) * 3)) -run '$(SLOW)' $(TESTFLAGS) $(PACKAGES)

test-vm: ## Run the tests in virtual machines, with a real kernel and boot loader; needs root
	@[ "$$(id -u)" = 0 ] || { echo "these tests need root" >&2; exit 1; }
	@tools/times part deps-vm tools/deps vm
	@# Machines also wait for deadlines, so run two packages at once. The longest one comes first.
	@TF_HOSTS_REQUIRE_HOSTS=1 $(TEST) -tags $(VMTAGS) -run '^TestVM' -p 2 -parallel $(CORES) -timeout 2h $(TESTFLAGS) \
		$$(git grep -l --untracked '^//go:build vm' -- '*_test.go' | xargs -n1 dirname | sort -ru | sed 's|^|./|')

# The packages that share memory between goroutines.
test-race: PACKAGES = ./backend/relay ./backend/server ./bootstrap/deploy ./bootstrap/gather ./bootstrap/groups ./bootstrap/rollback ./bootstrap/systems \
	./internal/circuit/provider ./internal/cli/terminal ./internal/nix ./internal/remote ./internal/tfhosts ./internal/tofu ./runner
# These applies have waves, keys, machines and copies in the background. The last one runs on real hosts.
APPLIES := WavesRunInOrder|KeysFollowThePlan|SavedPlanCreatesMachinesAndDeploys|SystemsTravelAhead|WavesStopAtAFailure
test-race: ## Run some quick tests and applies with the race detector
	@tools/deps race
	@CGO_ENABLED=1 $(TEST) -race -short -skip '$(SLOW)' $(TESTFLAGS) $(PACKAGES)
	@CGO_ENABLED=1 TF_HOSTS_REQUIRE_HOSTS=$(HOSTS) tools/times tests race-applies -vet=off -race -run '^Test($(APPLIES))$$' $(TESTFLAGS) ./bootstrap ./cmd/tf-hosts

test-nix: ## Run the tests of internal/nix and runner/transfer with the Nix of Debian unstable; needs root
	@[ "$$(id -u)" = 0 ] || { echo "these tests need root" >&2; exit 1; }
	@# The default build hook is /proc/self/exe, which is the dynamic loader here.
	bin=$$(tools/nix-unstable) && export PATH="$$bin:$$PATH" NIX_CONFIG="build-hook = $$bin/nix __build-remote" && nix --version && \
		go test -count=1 -skip '$(SLOW)' $(TESTFLAGS) ./internal/nix ./runner/transfer

test-nixos: ## Run the scenarios on real NixOS containers, with the nixpkgs in TF_HOSTS_NIXPKGS
	@tools/deps tests
	TF_HOSTS_REQUIRE_HOSTS=1 go test -tags nixos -run '^TestRealNixOS$$' -count=1 -timeout 2h -v $(TESTFLAGS) ./nix

unit: ## Run the quick tests: no root, no hosts, no OpenTofu
	go test -short -skip '$(SLOW)' -p $$(($(CORES) + 1)) -parallel $$(($(CORES) * 3)) $(TESTFLAGS) $(PACKAGES)

demo: deps build ## Boot twelve hosts, deploy to them, and undo a bad release
	@go run ./internal/testbed/fleettest/demo

fleet: deps build ## Boot the two hosts of the tutorial, into ./fleet; Ctrl-C stops them
	@go build -o .bin/hosts ./tools/hosts
	@exec .bin/hosts fleet ./tf-hosts fleet # go run would end with an error on Ctrl-C

docs: ## Draw the pictures, and build the website of the documentation into ./site
	@tools/deps docs
	go run ./tools/docs docs/pictures
	mkdocs build --quiet

pictures: deps build ## Record a plan and an apply on real hosts, for the pictures of the documentation
	go run ./internal/testbed/fleettest/demo -record tools/docs/recordings
	go run ./tools/docs docs/pictures

macos: ## Check that the program compiles for macOS, and run go vet for it
	@lint=$$(tools/deps lint) && export GOOS=darwin GOARCH=arm64 && \
		go build -o /dev/null ./cmd/tf-hosts && "$$lint" run --enable-only govet --tests=false \
			$$(go list -deps -f '{{if not .Standard}}{{.Dir}}{{end}}' ./cmd/tf-hosts | grep "^$$PWD/")

lint: ## Run golangci-lint (built once from tools/lint) and shellcheck, and check the language and go.mod
	"$$(tools/deps lint)" run ./...
	"$$(tools/deps lint)" fmt --diff
	@# The tests write the scripts as hosts get them.
	@tools/deps shellcheck
	dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && \
		TF_HOSTS_REQUIRE_HOSTS=1 go test -run '^TestScriptsForShellcheck$$' -artifacts -outputdir "$$dir" $(SCRIPTED) && \
		[ "$$(find "$$dir" -mindepth 2 -maxdepth 2 -type d | wc -l)" -eq $(words $(SCRIPTED)) ] && \
		find "$$dir" -name '*.sh' -exec shellcheck .ci/run tools/deps tools/release tools/times internal/cli/doctor/facts.sh {} +
	go mod tidy -diff
	go run ./tools/words

bench: deps ## Compare with bare OpenTofu, nix copy and Ansible; prints the ratios
	TF_HOSTS_REQUIRE_HOSTS=$(HOSTS) go test -run '^$$' -bench . -benchtime 1x -p 1 -timeout 3h $(TESTFLAGS) ./...

update: ## Write the generated files that tests compare: goldens, reference and man pages, hashes
	@dirs=$$(git grep -l 'flag.Bool("update"' -- '*_test.go' | xargs -rn1 dirname | sort -u | sed 's|^|./|'); \
	if [ -z "$$dirs" ]; then echo "no package has generated files"; else go test -count=1 -run 'Golden|VerbTable|VendorHash|ReferenceIsCurrent' $$dirs -update; git status --short; fi

clean: ## Remove everything that make created here, even ./fleet with your setup, and the hosts of interrupted runs
	rm -rf tf-hosts .bin .demo dist fleet site
	@if [ "$$(id -u)" = 0 ]; then go run ./tools/hosts sweep; fi

clean-cache: clean ## Remove the cached base image, programs and evaluations too
	cache=$${TF_HOSTS_CACHE:-$${XDG_CACHE_HOME:-$$HOME/.cache}/tf-hosts}; rm -rf "$$cache/image" "$$cache/tofu" "$$cache/lint" "$$cache/sbom" "$$cache/s3" "$$cache/gotestsum" "$$cache/identities" "$$cache/logs" "$$cache/nix-unstable" "$$cache/revisions"
