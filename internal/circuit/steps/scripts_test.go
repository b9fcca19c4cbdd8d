package steps

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"mvdan.cc/sh/v3/syntax"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/units"
)

// scriptSources returns the files of the directory scripts, with their comments.
func scriptSources(t *testing.T) map[string]string {
	sources := map[string]string{}
	err := fs.WalkDir(scriptFiles, "scripts", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := scriptFiles.ReadFile(path)
		sources[strings.TrimPrefix(path, "scripts/")] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sources
}

// A line in a quoted text or in a here-document can look like a comment.
func TestLoadScriptRemovesOnlyComments(t *testing.T) {
	for name, source := range scriptSources(t) {
		program := func(text string) string {
			var b strings.Builder
			file, err := syntax.NewParser(syntax.Variant(syntax.LangPOSIX)).Parse(strings.NewReader(text), name)
			if err == nil {
				err = syntax.NewPrinter(syntax.Minify(true)).Print(&b, file)
			}
			if err != nil {
				t.Fatal(err)
			}
			return b.String()
		}
		if diff := cmp.Diff(program(source), program(loadScript(name))); diff != "" {
			t.Errorf("%s (-file +sent):\n%s", name, diff)
		}
		if !strings.HasSuffix(source, "\n") {
			t.Errorf("%s does not end with a line break, so the next script would continue its last line", name)
		}
	}
}

// scriptVariants returns arguments that make a type send each of its scripts. Most types need none.
func scriptVariants(kind *Type) []Values {
	switch kind.Name {
	case "authorized_key":
		return []Values{{"key": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"}}
	case "file":
		return []Values{{"content": "a"}, {"source_path": "/b"}}
	case "line":
		return []Values{{"line": "a"}}
	case "package":
		return []Values{{"state": "latest", "source": "/a.deb"}}
	case "user":
		return []Values{{"password_wo": "a"}}
	case "wait_for":
		return []Values{{"timeout": "0s"}}
	}
	return []Values{{}}
}

// withRequired adds the required texts that args lacks.
func withRequired(kind *Type, args Values) Values {
	for _, a := range kind.Attributes {
		if a.Required && a.Type == String && !args.Has(a.Name) {
			args[a.Name] = "/a"
		}
	}
	return args
}

// sentScripts returns the scripts that steps of a type send to a host.
func sentScripts(t *testing.T, kind *Type) []string {
	// This host records each script and does not run it, so all operations fail.
	log := filepath.Join(t.TempDir(), "scripts")
	h := NewHost(Config{})
	h.shell = []string{"/bin/sh", "-c", `{ cat <&3; printf '\0'; } >>"$0"`, log}
	for _, args := range scriptVariants(kind) {
		s := kind.New(kind.Defaults(withRequired(kind, args)))
		s.Revision = "0123456789abcdef"
		if kind.change != nil || kind.apply != nil {
			before := Reading{Content: []byte("a\n"), Values: Values{"source_sha256": sumOf("a")}}
			for _, action := range []Action{Create, Update, Delete} {
				attempt := *s
				attempt.onlyIfAbsent = kind.dashIfMissing
				_, _ = h.apply(t.Context(), &attempt, before, Plan{Action: action, Differences: []Difference{{Name: "sha256"}}})
			}
		}
		if kind.Name == "reboot" { // its apply refuses this machine
			_, _ = h.change(t.Context(), s, "start", change{script: startReboot})
		}
		onRemove, _ := kind.Attribute("on_remove")
		for _, how := range onRemove.OneOf {
			s.Args["on_remove"] = how
			if how != ForgetTarget && kind.remove != nil {
				_ = h.runRemoval(t.Context(), s, how, kind.remove(s, how))
			}
			if kind.note != nil {
				_ = h.noteUnchanged(t.Context(), s)
			}
		}
		if _, err := os.Stat(log); err != nil { // otherwise, each change has included a reading
			_, _ = h.readNow(t.Context(), s)
		}
	}
	text, err := os.ReadFile(log)
	if err != nil {
		t.Fatalf("%s sent no script: %v", kind.Name, err)
	}
	return strings.Split(strings.TrimSuffix(string(text), "\x00"), "\x00")
}

// ignoredChecks report what these scripts do on purpose. Other exceptions are directives in the files.
const ignoredChecks = "SC1007," + // "a= b=" clears two variables
	"SC1097," + // declare does not quote a value that begins with "="
	"SC2015," + // "A && B || fail"
	"SC2030,SC2031," + // each section of a batch is a subshell, and they use the same names
	"SC2119,SC2120," + // functions with optional arguments
	"SC2317,SC2329" // a script does not call all shared functions

// variablesOf returns a script that sets and uses the same variables as one that passes shellcheck on its own.
func variablesOf(script string) string {
	var lines []string
	for _, m := range regexp.MustCompile(`\$\{?([a-z]\w*)(:?[-+?]?)`).FindAllStringSubmatch(script, -1) {
		line := "export " + m[1] + `="$1"`
		if mayBeUnset := strings.ContainsAny(m[2], "-+?"); mayBeUnset {
			line = `: "${` + m[1] + `-}"`
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "; ") + "\n"
}

// The files share functions and variables, so shellcheck reads them as a host gets them. "make lint" runs it on the
// artifacts of this test.
func TestScriptsForShellcheck(t *testing.T) {
	t.Parallel()
	scripts := map[string][]string{
		"preview":             {preamble + readTrials + publicFunction},
		"passed as arguments": {limitTime, closeFiles, gitProgram, newLogin},
		"guard":               {guardProgram, preamble + readTrials + runReload},
		"units":               {preamble + watchUnits + logUnits},
		"receipts":            {preamble + receiptsSince},
	}
	for _, kind := range slices.Concat(Types(), DataTypes()) {
		scripts[kind.Name] = append(scripts[kind.Name], sentScripts(t, kind)...)
	}
	comments := []string{quote(gitProgram), "program", quote(limitTime), "limit", quote(newLogin), "login"} // these are checked on their own
	comments = append(comments, withoutComments(remote.LockFunctions), remote.LockFunctions, withoutComments(units.Functions), units.Functions)
	everything := fmt.Sprint(scripts)
	for name, source := range scriptSources(t) {
		if !strings.Contains(everything, loadScript(name)) {
			t.Errorf("no step has sent %s; add the arguments that it needs to scriptVariants", name)
		}
		comments = append(comments, loadScript(name), source)
	}
	withComments := strings.NewReplacer(comments...) // some are directives for shellcheck
	values := regexp.MustCompile(`(?m)[A-Z2-7]{26}|^\(\nset -- .*|^\w+=('[^']*'|\w*)$`)
	pathVariables := variablesOf(pathScript)
	for name, texts := range scripts {
		seen := map[string]bool{} // shellcheck is slow, and many scripts differ only in their values
		for i, text := range texts {
			shape := values.ReplaceAllString(text, "")
			if seen[shape] {
				continue
			}
			seen[shape] = true
			if name != "preview" { // path.sh is most of each script, so it is checked only once
				text = strings.Replace(text, pathScript, pathVariables, 1)
			}
			text = "#!/bin/dash\n# shellcheck disable=" + ignoredChecks + "\n" + withComments.Replace(text)
			if err := os.WriteFile(filepath.Join(t.ArtifactDir(), fmt.Sprintf("%s-%d.sh", name, i)), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
}
