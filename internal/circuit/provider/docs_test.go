package provider

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"sort"
	"strings"
	"testing"

	"github.com/dustin/go-humanize/english"
	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

var update = flag.Bool("update", false, "rewrite the reference of the provider")

const (
	reference = "../../../docs/reference/provider"
	examples  = "testdata/examples"
	generated = "<!-- generated -->\n\n"
)

// TestReferenceIsCurrent compares docs/reference/provider with the schemas.
func TestReferenceIsCurrent(t *testing.T) {
	want := map[string]string{"README.md": indexPage(), "ssh.md": sshPage()}
	for _, kind := range steps.Types() {
		example, err := os.ReadFile(filepath.Join(examples, kind.Name+".tf"))
		if err != nil {
			t.Errorf("conn3x_%s has no example: %v", kind.Name, err)
		}
		notes, err := os.ReadFile(filepath.Join(examples, kind.Name+".md"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Error(err)
		}
		want[kind.Name+".md"] = typePage(kind, string(example), string(notes))
	}
	for _, kind := range steps.DataTypes() {
		example, err := os.ReadFile(filepath.Join(examples, "data-"+kind.Name+".tf"))
		if err != nil {
			t.Errorf("the data source conn3x_%s has no example: %v", kind.Name, err)
		}
		want["data-"+kind.Name+".md"] = dataPage(kind, string(example))
	}
	if *update {
		if err := os.MkdirAll(reference, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for name, text := range want {
		file := filepath.Join(reference, name)
		if *update {
			if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		is, err := os.ReadFile(file)
		if err != nil {
			t.Error(err)
		} else if diff := cmp.Diff(text, string(is)); diff != "" {
			t.Errorf("%s is stale (make update writes it), -must be +is:\n%s", file, diff)
		}
	}
	pages, err := filepath.Glob(filepath.Join(reference, "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range pages {
		if _, ok := want[filepath.Base(page)]; !ok {
			t.Errorf("%s is the page of no type", page)
		}
	}
}

func indexPage() string {
	var b bytes.Buffer
	b.WriteString("# Host steps\n\n" + generated)
	b.WriteString("A *host step* is an OpenTofu resource that manages one thing on a Linux host, such as a file, a package or a service. Each step of a [circuit](../circuits.md) becomes a host step on each of its hosts. You can also write host steps yourself, next to your circuits or in your own OpenTofu project.\n\n")
	fmt.Fprintf(&b, "The source of the provider is `%s`. Each resource has its own [ssh block](ssh.md), so the provider needs no configuration.\n\n", Source)
	b.WriteString("```hcl\nterraform {\n  required_providers {\n    conn3x = {\n      source = \"" + Source + "\"\n    }\n  }\n}\n```\n\n")
	b.WriteString("`tf-hosts` includes the provider. To use it with OpenTofu alone, run `tf-hosts provider install DIR`.\n\n")
	b.WriteString("| resource | what it is |\n|---|---|\n")
	for _, t := range steps.Types() {
		fmt.Fprintf(&b, "| [`conn3x_%s`](%s.md) | %s |\n", t.Name, t.Name, firstSentence(t.Doc))
	}
	b.WriteString("\n| data source | what it is |\n|---|---|\n")
	for _, t := range steps.DataTypes() {
		fmt.Fprintf(&b, "| [`conn3x_%s`](data-%s.md) | %s |\n", t.Name, t.Name, firstSentence(t.Doc))
	}
	b.WriteString(`
## What every resource has

- ` + "`id`" + `: ` + docID + `
- ` + "`revision`" + `: ` + docRevision + `
- ` + "`only_if`" + ` (bool): ` + docOnlyIf + `
- ` + "`on_remove`" + `, where a type has it: What happens on the host when you remove the step. ` + "`forget`" + ` does not even connect to it. ` + "`restore`" + ` brings back what was there before the first apply, if you have set it before that apply.
- ` + "`skipped`" + `: ` + docSkipped + `
- ` + "`ssh`" + `: The [ssh block](ssh.md), which the examples leave out. In a circuit, the circuit has it.

If a host does not answer during a refresh, its steps keep their stored state, and you get a warning. Data sources then return the values of the last successful read. They fail if there are none, if the host refuses the login or is too slow, and if the same run has already changed the host.

If a host refuses both the stored and the configured login, the plan fails. If a step cannot be read, for example because its path is now a directory, the plan warns and applies it again. The apply fails, unless an earlier step repairs the cause.

## Secrets

A write-only argument, such as ` + "`content_wo`" + `, is neither in the state nor in the plan. Use an ephemeral variable for its value, because a saved plan contains the values of all other variables. A sensitive attribute, such as ` + "`stdout`" + `, is in the state, but OpenTofu does not show it.

To detect changes of a file with ` + "`content_wo`" + `, the state contains ` + "`content_hmac`" + `, an HMAC-SHA256 of its path and content. The key comes from ` + "`" + hmacVariable + "` or `~/.config/" + hmacFile + "`" + `. [Everybody who plans needs the same key](../../how-to/manage-circuit-hosts.md#the-hmac-key).

## Import

The page of each resource has an example. Run ` + "`tf-hosts import ADDRESS ID`" + `. The ID is the ` + "`id`" + ` of the step, with the user in front if it is not root. If the configuration has a step on the same host, its login is used. Otherwise, OpenTofu logs in with the keys of your agent or a default key file.

## Arguments of the provider

OpenTofu refreshes, removes and imports a resource before it evaluates the ssh block of the resource. The provider then takes the address, port, user and host key from the state, and all other settings from an ssh block for the same host in your configuration. If there is none, a refresh keeps the stored state and prints a warning. A removal then uses the keys of other hosts or of OpenSSH, and no password; the plan fails if that does not work.

- ` + "`" + attrLogins + "`: " + docLogins + "\n- `" + attrCircuits + "`: " + docCircuits + `

The data source ` + "`conn3x_logins` has the same argument `" + attrLogins + "`. It is for l" + strings.TrimPrefix(docLate, "L") + ` Without tf-hosts, a saved plan cannot remove steps that need such a login.

` + "```hcl\nprovider \"conn3x\" {\n  logins = [{ host = \"203.0.113.10\", user = \"deploy\", become = true }]\n}\n```\n")
	return b.String()
}

func sshPage() string {
	var b bytes.Buffer
	b.WriteString("# The ssh block\n\n" + generated)
	b.WriteString("The ssh block sets how to connect to the host of a step. If you change only these settings, nothing changes on the host.\n\n")
	for _, a := range sshBlock().Attributes {
		fmt.Fprintf(&b, "- `%s` (%s%s): %s\n", a.Name, a.Type, map[bool]string{true: ", required"}[a.Required], a.Doc)
	}
	return b.String()
}

func firstSentence(text string) string {
	first, _, _ := strings.Cut(text, ". ")
	return strings.TrimSuffix(first, ".")
}

// typePage is the page of a type. notes are extra sections that are not generated from
// the schema.
func typePage(t *steps.Type, example, notes string) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "# conn3x_%s\n\n%s%s\n\n```hcl\n%s```\n", t.Name, generated, t.Doc, withoutLogin(example))
	writeAttributes(&b, t)
	b.WriteString("\nSee also [the common attributes](README.md#what-every-resource-has).\n")
	if notes != "" {
		b.WriteString("\n" + notes)
	}
	if !t.Acts {
		fmt.Fprintf(&b, "\n[Import](README.md#import) ID: `%s`\n", importExample(t))
	}
	return b.String()
}

// dataPage is the page of a data source.
func dataPage(t *steps.Type, example string) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "# Data source conn3x_%s\n\n%s%s\n\n```hcl\n%s```\n", t.Name, generated, t.Doc, withoutLogin(example))
	writeAttributes(&b, t)
	b.WriteString("\nIt also has the [`ssh` block](ssh.md).\n")
	return b.String()
}

// withoutLogin leaves out the ssh blocks of an example. In a circuit, steps have none.
func withoutLogin(example string) string {
	return regexp.MustCompile(`(?s)\n+  ssh \{.*?\n  \}`).ReplaceAllString(example, "")
}

// writeAttributes writes the lists of attributes of a type.
func writeAttributes(b *bytes.Buffer, t *steps.Type) {
	list := func(title string, in func(steps.Attribute) bool) {
		first := true
		for _, a := range t.Attributes {
			if !in(a) {
				continue
			}
			if first {
				fmt.Fprintf(b, "\n## %s\n\n", title)
				first = false
			}
			fmt.Fprintf(b, "- `%s` (%s): %s\n", a.Name, a.Type, strings.Join(append([]string{a.Doc}, remarks(a)...), " "))
		}
	}
	list("Required", func(a steps.Attribute) bool { return a.Required })
	list("Optional", func(a steps.Attribute) bool { return !a.Required && !a.Computed })
	list("Read-only", func(a steps.Attribute) bool { return a.Computed })
	about := func(format string, in func(steps.Attribute) bool) {
		var names []string
		for _, a := range t.Attributes {
			if in(a) && !a.Computed {
				names = append(names, "`"+a.Name+"`")
			}
		}
		if n := len(names); n > 0 {
			fmt.Fprintf(b, "\n"+format+"\n", english.WordSeries(names, "or"))
		}
	}
	about("If you change %s, the step is replaced.", func(a steps.Attribute) bool { return a.Identity })
	about("If you change only %s, nothing changes on the host.", func(a steps.Attribute) bool { return a.Inert })
}

func remarks(a steps.Attribute) []string {
	var r []string
	if len(a.OneOf) > 0 && a.Name != "on_remove" {
		r = append(r, "One of `"+strings.Join(a.OneOf, "`, `")+"`.")
	}
	if a.Default != nil {
		r = append(r, fmt.Sprintf("Default `%s`.", defaultText(a.Default)))
	}
	if a.WriteOnly {
		r = append(r, "Write-only.")
	}
	if a.Sensitive {
		r = append(r, "Sensitive.")
	}
	return r
}

func defaultText(v any) string {
	if s, ok := v.(string); ok {
		return fmt.Sprintf("%q", s)
	}
	if l, ok := v.([]string); ok {
		return `["` + strings.Join(l, `", "`) + `"]`
	}
	return strings.ReplaceAll(fmt.Sprint(v), " ", ", ")
}

// importExample is the id of a step. Its arguments are those of the example on the page, if the id depends on them.
func importExample(t *steps.Type) string {
	args := map[string]steps.Values{
		"archive":        {"creates": "/opt/app-1.2/bin/app"},
		"authorized_key": {"user": "ada", "key": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP1"},
		"cron":           {"name": "backup"},
		"directory":      {"path": "/var/lib/app/data"},
		"download":       {"dest": "/opt/downloads/app-1.2.tar.gz"},
		"file":           {"path": "/etc/motd"},
		"firewalld":      {"service": "https", "zone": "public"},
		"git":            {"dest": "/srv/app"},
		"group":          {"name": "developers"},
		"line":           {"path": "/etc/ssh/sshd_config", "regexp": "^#?PermitRootLogin ", "line": "PermitRootLogin no"},
		"link":           {"path": "/srv/app/current"},
		"package":        {"name": "nginx"},
		"repository":     {"name": "debian-security"},
		"selinux_port":   {"port": "8081"},
		"service":        {"name": "nginx"},
		"sysctl":         {"name": "net.ipv4.ip_forward"},
		"timer":          {"name": "backup"},
		"ufw_rule":       {"action": "allow", "direction": "in", "port": "80,443/tcp", "from": "any", "to": "any"},
		"user":           {"name": "ada"},
	}[t.Name]
	return "deploy@203.0.113.10:" + t.Subject(args)
}

// TestExamplesAreValid has a real tofu check every example of the reference.
func TestExamplesAreValid(t *testing.T) {
	t.Parallel()
	d := newDeployer(t, nil, RuntimeConfig{})
	files, err := filepath.Glob(filepath.Join(examples, "*.tf"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no examples: %v", err)
	}
	sort.Strings(files)
	d.write("")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(d.dir, filepath.Base(file)), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	d.must(0, "validate")
}
