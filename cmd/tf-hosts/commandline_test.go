package main

import (
	"strings"
	"testing"
)

func TestSeparateTofuFlags(t *testing.T) {
	for name, tt := range map[string]struct{ in, want string }{
		"one dash":                               {"plan -target=x", "plan -- -target=x"},
		"two dashes":                             {"plan --target=x", "plan -- --target=x"},
		"two dashes, value as a word":            {"plan --target x --refresh-only", "plan -- --target x --refresh-only"},
		"one dash, value as a word":              {"apply -target x --ask", "apply --ask -- -target x"},
		"beside ours with a value":               {"plan --setup s.json --target x", "plan --setup s.json -- --target x"},
		"beside ours with an equals":             {"plan --setup=s.json --out=p --json", "plan --setup=s.json --json -- --out=p"},
		"behind the dashes":                      {"plan --target=x -- --ask", "plan -- --target=x --ask"},
		"a flag that nobody has":                 {"plan --quite-new=1", "plan --quite-new=1"},
		"one dash and a flag of nobody":          {"plan -quite-new=1", "plan -- -quite-new=1"},
		"state list":                             {"state list --id=x", "state list -- --id=x"},
		"state-list":                             {"state-list --id=x", "state list -- --id=x"},
		"ours before the state":                  {"--setup s.json --json state-list -id=x", "state list --setup s.json --json -- -id=x"},
		"state rm of all":                        {"all state rm --dry-run prod.app1", "all state rm -- --dry-run prod.app1"},
		"a group named as a verb":                {"all --group plan apply --target=x", "all apply --group plan -- --target=x"},
		"a group behind the verb":                {"all apply --group g0 --target=x", "all apply --group g0 -- --target=x"},
		"a setup file named as a verb":           {"--setup plan apply --refresh=false", "apply --setup plan -- --refresh=false"},
		"OpenTofu's help":                        {"plan -help", "plan -- -help"},
		"our help":                               {"plan --help", "plan --help"},
		"our help in short":                      {"plan -h", "plan -h"},
		"a flag of tf-hosts misspelled":          {"plan --setpu s.json", "plan --setpu -- s.json"},
		"a flag of tf-hosts, cut short":          {"plan --reclaim", "plan --reclaim"},
		"one of another command's":               {"apply --group=g0", "apply --group=g0"},
		"the version":                            {"--version plan", "--version plan"},
		"one of the verb, before it":             {"--build plan", "plan --build"},
		"no verb of OpenTofu's":                  {"doctor --json", "doctor --json"},
		"a verb's name as another command's":     {"backend serve show -x", "backend serve show -x"},
		"OpenTofu's, near to a flag of tf-hosts": {"plan --out=p --lock=false", "plan -- --out=p --lock=false"},
	} {
		got := strings.Join(separateTofuFlags(newRootCommand(&program{}), strings.Fields(tt.in)), " ")
		if got != tt.want {
			t.Errorf("%s: separateTofuFlags(%q) = %q, want %q", name, tt.in, got, tt.want)
		}
	}
}

func TestInsertVerb(t *testing.T) {
	for name, tt := range map[string]struct{ verb, in, want string }{
		"a flag of OpenTofu's":       {"plan", "-detailed-exitcode", "plan -detailed-exitcode"},
		"behind the dashes":          {"taint", "-- prod.app1", "taint -- prod.app1"},
		"a flag of the verb":         {"plan", "--build", "plan --build"},
		"behind a flag of tf-hosts":  {"plan", "--setup s.json -target x", "plan --setup s.json -target x"},
		"every group":                {"plan", "all --group web -detailed-exitcode", "all plan --group web -detailed-exitcode"},
		"ours alone":                 {"plan", "--json", "--json"},
		"nothing":                    {"plan", "", ""},
		"another verb":               {"plan", "apply --ask", "apply --ask"},
		"another verb behind ours":   {"plan", "--json apply --ask", "--json apply --ask"},
		"a verb that does not exist": {"plan", "aply --ask", "aply --ask"},
		"our help":                   {"plan", "--help", "--help"},
		"no variable":                {"", "-detailed-exitcode", "-detailed-exitcode"},
	} {
		got := strings.Join(insertVerb(newRootCommand(&program{}), strings.Fields(tt.in), tt.verb), " ")
		if got != tt.want {
			t.Errorf("%s: insertVerb(%q, %q) = %q, want %q", name, tt.in, tt.verb, got, tt.want)
		}
	}
}

func TestFlagsOfNix(t *testing.T) {
	for line, want := range map[string]string{
		"-L apply --on a -j4 -json --option cores 2 -k":      "apply --on a -json | --print-build-logs --max-jobs 4 --option cores 2 --keep-going",
		"plan --refresh -refresh=false --refresh=false":      "plan -refresh=false --refresh=false | --refresh",
		"all plan --max-jobs=2 -- --impure":                  "all plan -- --impure | --max-jobs 2",
		"init --override-input a ../a -I b=c -I flake:d":     "init | --override-input a /a -I b=/here/c -I flake:d",
		"status --override-input a github:b/c --on --impure": "status --on --impure | --override-input a github:b/c",
		"ssh --impure web ls -L":                             "ssh web ls -L | --impure",
		"exec --on web --impure ls -L -I":                    "exec --on web ls -L -I | --impure",
		"apply --recreate-lock-file":                         "",
		"apply --option cores":                               "",
		"circuit fmt --impure":                               "",
	} {
		others, ofNix, err := separateNixFlags(newRootCommand(newProgram()), strings.Fields(line), "/here")
		if got := strings.Join(others, " ") + " | " + strings.Join(ofNix, " "); (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("%s: %q, %v, want %q", line, got, err, want)
		}
	}
}
