package provider

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestAddress(t *testing.T) {
	for _, tt := range []struct {
		host string
		port int64
		want string
	}{
		{"203.0.113.10", 0, "203.0.113.10"},
		{"203.0.113.10", 22, "203.0.113.10"},
		{"203.0.113.11", 2222, "203.0.113.11:2222"},
		{"web1", 2222, "web1:2222"},
		{"2001:db8::1", 0, "2001:db8::1"},
		{"2001:db8::1", 2222, "[2001:db8::1]:2222"},
	} {
		if got := address(tt.host, tt.port); got != tt.want {
			t.Errorf("address(%q, %d) = %q, want %q", tt.host, tt.port, got, tt.want)
		}
	}
}

func TestParseID(t *testing.T) {
	for _, tt := range []struct {
		id   string
		want importID
	}{
		{"203.0.113.10:/etc/motd", importID{host: "203.0.113.10", subject: "/etc/motd"}},
		{"203.0.113.11:2222:/etc/motd", importID{host: "203.0.113.11", port: 2222, subject: "/etc/motd"}},
		{"deploy@web1:package:nginx", importID{user: "deploy", host: "web1", subject: "package:nginx"}},
		{"203.0.113.10:service:nginx.service", importID{host: "203.0.113.10", subject: "service:nginx.service"}},
		{"web1:/a@b:c", importID{host: "web1", subject: "/a@b:c"}},
		{"[2001:db8::1]:2222:/etc/motd", importID{host: "2001:db8::1", port: 2222, subject: "/etc/motd"}},
		{"2001:db8::1:/etc/motd", importID{host: "2001:db8::1", subject: "/etc/motd"}},
		{"me@fe80::1%eth0:/etc/motd", importID{user: "me", host: "fe80::1%eth0", subject: "/etc/motd"}},
	} {
		got, err := parseID(tt.id)
		if diff := cmp.Diff(tt.want, got, cmp.AllowUnexported(importID{})); diff != "" || err != nil {
			t.Errorf("parseID(%q): %v (-want +got)\n%s", tt.id, err, diff)
		}
	}
	for _, id := range []string{"", "web1", ":/etc/motd", "web1:", "web1:2222:", "web1:70000:/x", "@web1:/x", "[::1:/x"} {
		if got, err := parseID(id); err == nil {
			t.Errorf("parseID(%q) = %+v, want an error", id, got)
		}
	}
}

func TestHMACForm(t *testing.T) {
	key := hmacKey("swordfish")
	// printf swordfish | sha256sum | cut -c1-8
	// printf '/etc/token\0secret' | openssl dgst -sha256 -hmac swordfish
	const want = "hmac-sha256:b9f195c5:90071fcf233d27349a7550bf8ebd9ebf2becfa34852e841aabc9e4966fe0bde1"
	if got := key.mac("/etc/token", []byte("secret")); got != want {
		t.Errorf("mac = %q, want %q", got, want)
	}
	if key.mac("/etc/token", []byte("secret")) == key.mac("/etc/other", []byte("secret")) {
		t.Error("one secret at two paths has one value")
	}
	// The HMAC also depends on where the path ends.
	if key.mac("/a", []byte("b")) == key.mac("/ab", nil) {
		t.Error("path and content run together")
	}
}

func TestHMACKeyPlaces(t *testing.T) {
	home, env := t.TempDir(), map[string]string{}
	var notices atomic.Int32
	hosts := NewRuntime(RuntimeConfig{Home: home, Getenv: func(name string) string { return env[name] }, Events: func(tfhosts.Event) { notices.Add(1) }})
	t.Cleanup(func() { _ = hosts.Close() })
	if _, err := hosts.keys.load(); !errors.Is(err, errNoKey) || !strings.Contains(err.Error(), "CONN3X_HMAC_KEY") {
		t.Errorf("without a key: %v", err)
	}
	// With a stored HMAC, there is a key somewhere else.
	if _, err := hosts.keys.loadOrCreate("hmac-sha256:00000000:00"); !errors.Is(err, errNoKey) {
		t.Errorf("another machine has the key: %v", err)
	}
	var plans sync.WaitGroup
	for range 20 {
		plans.Go(func() { _, _ = hosts.keys.loadOrCreate("") })
	}
	plans.Wait()
	created, err := hosts.keys.loadOrCreate("")
	if err != nil || len(created) < keyLength || notices.Load() != 1 {
		t.Fatalf("created %q, %v, with %d notices", created, err, notices.Load())
	}
	file := filepath.Join(home, ".config/conn3x/hmac.key")
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file is %v, %v", info, err)
	}
	if err := createKey(file); err != nil {
		t.Error(err)
	}
	if again, err := hosts.keys.loadOrCreate("x"); err != nil || string(again) != string(created) {
		t.Errorf("then %q, %v", again, err)
	}
	env["CONN3X_HMAC_KEY"] = strings.Repeat("k", 32)
	if key, err := hosts.keys.load(); err != nil || string(key) != env["CONN3X_HMAC_KEY"] {
		t.Errorf("with the variable: %q, %v", key, err)
	}
	env["CONN3X_HMAC_KEY"] = strings.Repeat("k", 31)
	if _, err := hosts.keys.loadOrCreate(""); err == nil || strings.Contains(err.Error(), "kkk") {
		t.Errorf("with a short key: %v", err)
	}
	env["CONN3X_HMAC_KEY"], env["XDG_CONFIG_HOME"] = "", filepath.Join(home, "xdg")
	if _, err := hosts.keys.load(); !errors.Is(err, errNoKey) || !strings.Contains(err.Error(), "xdg/conn3x/hmac.key") {
		t.Errorf("with XDG_CONFIG_HOME: %v", err)
	}
}

// TestErrorsNameTheirAttribute: validate reports all errors at once, each with its attribute and
// line.
func TestErrorsNameTheirAttribute(t *testing.T) {
	t.Parallel()
	d := newDeployer(t, nil, RuntimeConfig{})
	rows := []struct{ what, config, at, says string }{
		{"mode", `mode = 640.5`, "mode", "640.5"},
		{"mode as a word", `mode = "rw"`, "mode", `"rw"`},
		{"on_remove", `on_remove = "purge"`, "on_remove", `"purge"`},
		{"two contents", "content = \"a\"\ncontent_wo = \"b\"", "content_wo", "content and content_wo"},
		{"no host", "ssh {\n}", "ssh", "host"},
		{"empty host", "ssh {\nhost = \"\"\n}", "host", "required"},
		{"port", "ssh {\nhost = \"h\"\nport = 99999\n}", "port", "99999"},
		{"host with a port", "ssh {\nhost = \"h:22\"\n}", "host", "h:22"},
		{"host that is an option", "ssh {\nhost = \"-oProxyCommand=x\"\n}", "host", "dash"},
		{"user", "ssh {\nhost = \"h\"\nuser = \"-x\"\n}", "user", "dash"},
		{"jump", "ssh {\nhost = \"h\"\njump_hosts = [\"a b\"]\n}", "jump_hosts", "a b"},
		{"timeout", "ssh {\nhost = \"h\"\ntimeout = \"soon\"\n}", "timeout", `"soon"`},
		{"become_method", "ssh {\nhost = \"h\"\nbecome_method = \"su\"\n}", "become_method", `"su"`},
	}
	var config strings.Builder
	for i, tt := range rows {
		if !strings.Contains(tt.config, "ssh {") {
			tt.config += "\nssh {\nhost = \"h\"\n}"
		}
		fmt.Fprintf(&config, "resource \"conn3x_file\" \"x%d\" {\npath = \"/x%[1]d\"\n%s\n}\n", i, tt.config)
	}
	d.write(config.String())
	errs := strings.Split(strings.Join(strings.Fields(d.must(1, "validate")), " "), "Error: ")
	for i, tt := range rows {
		line := regexp.MustCompile(fmt.Sprintf(`on main.tf line \d+, in resource "conn3x_file" "x%d"`, i))
		if !slices.ContainsFunc(errs, func(e string) bool {
			return line.MatchString(e) && strings.Contains(e, tt.says) && strings.Contains(e, tt.at)
		}) {
			t.Errorf("%s: want %q at %q:\n%s", tt.what, tt.says, tt.at, strings.Join(errs, "\n"))
		}
	}
}

// TestValuesOfEveryType converts each attribute of each type to the protocol and back.
func TestValuesOfEveryType(t *testing.T) {
	samples := map[steps.AttributeType]any{
		steps.String: "x", steps.Bool: true, steps.Int: int64(7), steps.StringList: []string{"a", ""},
		steps.IntList: []int64{1, 2}, steps.StringMap: map[string]string{"k": "v"},
	}
	for _, kind := range steps.Types() {
		o, want := object{}, steps.Values{}
		for _, a := range kind.Attributes {
			if a.Type == steps.Any {
				continue
			}
			sample, ok := samples[a.Type]
			if !ok {
				t.Fatalf("conn3x_%s.%s: no sample of the type %q", kind.Name, a.Name, a.Type)
			}
			o[a.Name], want[a.Name] = wireValue(sample, a.Type), sample
		}
		got, err := o.values(kind)
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("conn3x_%s: %v (-want +got)\n%s", kind.Name, err, diff)
		}
	}
}

// The same step has to be read from a state in JSON and from the protocol: otherwise, its check is not allowed, and it is
// not found among the steps that were read together.
func TestNullInAMapOfAState(t *testing.T) {
	command, err := steps.Lookup("command")
	if err != nil {
		t.Fatal(err)
	}
	o := object{
		"environment": cty.MapVal(map[string]cty.Value{"A": wireValue(nil, steps.String), "B": wireValue("b", steps.String)}),
		"argv":        cty.ListVal([]cty.Value{wireValue("a", steps.String), wireValue(nil, steps.String)}),
	}
	want, err := o.values(command)
	if err != nil {
		t.Fatal(err)
	}
	got := jsonValues(map[string]any{"environment": map[string]any{"A": nil, "B": "b"}, "argv": []any{"a", nil}}, command)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("-protocol +state\n%s", diff)
	}
}

// --skip-unreachable does not skip hosts with a missing key.
func TestAHostThatIsNotLoggedInToIsNotUnreachable(t *testing.T) {
	hosts := NewRuntime(RuntimeConfig{Home: t.TempDir(), Getenv: func(string) string { return "" }})
	t.Cleanup(func() { _ = hosts.Close() })
	nobody, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := float64(nobody.Addr().(*net.TCPAddr).Port)
	_ = nobody.Close()
	for address, ssh := range map[string]map[string]any{
		"127.0.0.1": {"host": "127.0.0.1", "port": port, "agent": false, "private_key_file": "/no/such/key"},
		"127.0.0.2": {"host": "127.0.0.2", "port": port},
	} {
		hosts.Logins.nameLogin(jsonLogin(ssh))
		if _, err := hosts.Removals.Connect(t.Context(), ssh); err == nil {
			t.Fatalf("connected to %s", address)
		}
	}
	if got := hosts.Conns.Unreachable(); len(got) != 1 || !strings.HasPrefix(got[0], "127.0.0.2") {
		t.Errorf("Unreachable() = %q, want the one where nobody listens", got)
	}
}

// TestLocalPath: the files in an ssh block are found from any working directory.
func TestLocalPath(t *testing.T) {
	for path, want := range map[string]string{
		"": "", "./key": "/fleet/circuits/key", "../key": "/fleet/key", "/etc/key": "/etc/key",
		"~/.ssh/key": "/home/ann/.ssh/key", "~bob/key": "~bob/key", "%d/key": "%d/key", "${HOME}/key": "${HOME}/key",
	} {
		if got := localPath(path, "/home/ann", "/fleet/circuits"); got != want {
			t.Errorf("localPath(%q) = %q, want %q", path, got, want)
		}
	}
	if got := localPath("key", "", ""); got != "key" {
		t.Errorf("without a directory: %q", got)
	}
}

// An old result must not decide what happens on a host that answers, or that has changed since.
func TestWhenADataSourceKeepsItsLastValues(t *testing.T) {
	hosts := NewRuntime(RuntimeConfig{Home: t.TempDir(), Getenv: func(string) string { return "" }})
	t.Cleanup(func() { _ = hosts.Close() })
	l := login{values: steps.Values{"host": "web1", "user": "deploy"}}
	root := login{values: steps.Values{"host": "web1", "user": "deploy", "become": true}}
	for _, err := range []error{remote.ErrTimeout, remote.ErrLost, remote.ErrAuth} {
		if hosts.reader.mayKeepLast(l, err) {
			t.Errorf("after %q, the last values are used", err)
		}
	}
	if !hosts.reader.mayKeepLast(l, remote.ErrUnreachable) {
		t.Error("a host that does not answer stops the plan")
	}
	hosts.Conns.host(root).changing.Store(true)
	if hosts.reader.mayKeepLast(l, remote.ErrUnreachable) {
		t.Error("the last values are used after a change")
	}
}

// A login in the configuration of the provider is not converted by OpenTofu: a variable from the environment is a string.
func TestLoginWithValuesOfOtherTypes(t *testing.T) {
	block := func(port, become, user cty.Value) object {
		o := object{"host": text("here"), "port": port, "become": become, "user": user}
		return object{attrSSH: cty.ObjectVal(o)}
	}
	typed, err := readLogin(block(cty.NumberIntVal(2222), cty.BoolVal(true), text("1000")))
	if err != nil {
		t.Fatal(err)
	}
	if l, err := readLogin(block(text("2222"), text("true"), cty.NumberIntVal(1000))); err != nil || l.key() != typed.key() {
		t.Errorf("%v, %v, want %v", l, err, typed)
	}
	if _, err := readLogin(block(text("ssh"), text("true"), text("a"))); err == nil || err.Error() != "reading ssh.port: must be a whole number" {
		t.Error(err)
	}
}

func TestJumpHostsWithSpaces(t *testing.T) {
	l := login{values: steps.Values{"host": "here", "jump_hosts": []string{"a", " me@b:2222"}}}
	if err := remote.CheckOptions(l.target("", "").Options); err != nil {
		t.Error(err)
	}
}
