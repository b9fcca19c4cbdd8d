package main

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// specRows returns the IDs of all requirements in the specifications: those of 004 in their order,
// and the rules of 000, 001 and 003.
func specRows() []string {
	ids := []string{
		"US1.1", "US1.2", "US1.3", "US2.1", "US2.2", "US2.3", "US3.1", "US3.2", "US3.3",
		"deployment-tf-hosts", "apps-tf", "deployment-tf-hosts-bootstrap", "integrations-plan-does-not-apply",
		"integrations-destroy-detaches-state", "integrations-reclaim-own-lock", "integrations-steady-refuses-lost-state",
		"node-entry", "http-backend", "state-key", "migrated-marker",
		"deviation", "deviation.canaries", "deviation.mode", "deviation.serial", "deviation.lost-state", "deviation.reclaim",
	}
	for kind, n := range map[string]int{"E%d": 8, "FR-%03d": 13, "SC-%03d": 4} {
		for i := range n {
			ids = append(ids, fmt.Sprintf(kind, i+1))
		}
	}
	for kind, rules := range map[string][]string{
		"lifecycle": {
			"absence", "observed", "declared", "one-action", "narrow-actions", "none", "exact-action", "atomic", "verify",
			"no-retry", "second-pass", "written-forms", "unobservable", "unsettable",
		},
		"state": {
			"resource", "names", "keys", "moved", "instance", "computed", "ssh-merge", "ssh-null", "as-written", "login", "ssh-config",
			"id", "old-id", "handler", "secret", "secret-key", "secret-drift",
		},
		"revision": {
			"new", "unchanged", "excluded", "changed", "form", "triggers", "order", "handler-runs", "handler-edited", "drift",
			"no-refresh", "dead-host", "watchers",
		},
	} {
		for _, rule := range rules {
			ids = append(ids, kind+"."+rule)
		}
	}
	return ids
}

// The page has one line for each requirement of the specification. Each line names a test that
// "make test" runs. TestDocsNameTestsThatExist checks that the tests exist.
func TestSpecTableIsComplete(t *testing.T) {
	text := readFile(t, filepath.Join(repository, "contributing", "spec.md"))
	row := regexp.MustCompile(`(?m)^\| ([A-Za-z][A-Za-z0-9.-]*) \|.*\| (.*) \|$`)
	shown := map[string]string{}
	for _, m := range row.FindAllStringSubmatch(text, -1) {
		if m[1] == "id" {
			continue
		}
		if shown[m[1]] != "" {
			t.Errorf("%s has two lines", m[1])
		}
		shown[m[1]] = m[2]
	}
	test := regexp.MustCompile(`\bTest[A-Z]\S*\w`)
	_, pattern, _ := strings.Cut(readFile(t, filepath.Join(repository, "Makefile")), "\nSLOW := ")
	pattern, _, _ = strings.Cut(pattern, "\n")
	// go test matches the parts of a name one by one. This expression matches the whole name.
	slow := regexp.MustCompile(strings.NewReplacer("$$/^", "/", "$$", "$").Replace(pattern))
	isQuick := func(name string) bool { return !slow.MatchString(name) }
	for _, id := range specRows() {
		if !slices.ContainsFunc(test.FindAllString(shown[id], -1), isQuick) {
			t.Errorf("%s is shown by %q, want a test that make test runs", id, shown[id])
		}
		delete(shown, id)
	}
	for id := range shown {
		t.Errorf("%s is not in the specification", id)
	}
}

// Each promise names its tests in the form that TestDocsNameTestsThatExist checks.
func TestSecurityPromisesNameTests(t *testing.T) {
	text := readFile(t, filepath.Join(repository, "contributing", "security.md"))
	_, table, _ := strings.Cut(text, "| promise | checked by |\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	const test = `[a-z][a-z0-9/-]* Test[A-Z][^\s,]*`
	row := regexp.MustCompile(`^\| [^|]+ \| ` + test + `(, ` + test + `)* \|$`)
	for line := range strings.SplitSeq(table, "\n") {
		if !row.MatchString(line) {
			t.Errorf("the promise %q does not end with a list of DIRECTORY TEST", line)
		}
	}
}

// With DynamicUser, /var/lib/NAME is only a link, and a backup of it has no state.
func TestDocsNameTheDirectoriesOfTheStateServer(t *testing.T) {
	module := readFile(t, filepath.Join(repository, "nix", "modules", "backend.nix"))
	names := regexp.MustCompile(`DynamicUser = true;\s+StateDirectory = "(.+)";`).FindStringSubmatch(module)
	if names == nil {
		t.Fatal("the module no longer keeps its data in /var/lib/private")
	}
	page := readFile(t, filepath.Join(repository, "docs", "how-to", "state-server.md"))
	for name := range strings.FieldsSeq(names[1]) {
		if !strings.Contains(page, "/var/lib/private/"+name) {
			t.Errorf("the page does not name /var/lib/private/%s", name)
		}
	}
}
