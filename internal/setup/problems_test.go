package setup_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// node returns a setup with one node that has more keys.
func node(keys string) string {
	return `{"version": 1, "nodes": {"a": {"nixos_conf": "c", "host": "h"` + keys + `}}}`
}

// top returns a setup with one node and more keys beside it.
func top(keys string) string {
	return `{"version": 1, "nodes": {"a": {"nixos_conf": "c", "host": "h"}}` + keys + `}`
}

// TestLoadProblems checks where each problem is reported.
func TestLoadProblems(t *testing.T) {
	for name, c := range map[string]struct {
		text string
		env  []string
		want []string
	}{
		// the text
		"empty file":               {"", nil, []string{"$: line 1, column 1"}},
		"cut off":                  {"{\"version\": 1,\n  \"no", nil, []string{"$: line 2, column 6"}},
		"a comma too many":         {"{\n  \"a\": 1,\n}", nil, []string{"$: line 3, column 1"}},
		"something after the end":  {minimal + "\n x", nil, []string{"$: line 2, column 2"}},
		"columns count characters": {`{"é": x}`, nil, []string{"$: line 1, column 7"}},
		"not UTF-8":                {"{\"a\": \"\xff\"}", nil, []string{"$: line 1, column 8"}},
		"a key twice": {"{\"version\": 1, \"nodes\": {\n\"a\": {\"nixos_conf\": \"c\", \"host\": \"h\", \"host\": \"i\"},\n\"a\": {\"nixos_conf\": \"c\", \"host\": \"h\"}}}", nil, []string{
			"$.nodes.a: line 3, column 1",
			"$.nodes.a.host: line 2, column 39",
		}},
		"flake login":     {strings.Replace(node(""), `"c"`, `"git+https://ada:token@h/r#nixosConfigurations.a"`, 1), nil, []string{"$.nodes.a.nixos_conf"}},
		"NUL byte":        {node(`, "config_identity": "a\u0000b"`), nil, []string{"$.nodes.a.config_identity"}},
		"not an object":   {`[]`, nil, []string{"$"}},
		"nothing in it":   {`{}`, nil, []string{"$.nodes", "$.version"}},
		"another version": {strings.Replace(minimal, "1", "2", 1), nil, []string{"$.version"}},
		"no node":         {`{"version": 1, "nodes": {}}`, nil, []string{"$.nodes"}},
		"wrong type, the rest goes on": {top(`, "bootstrap": "yes", "bash": "sh", "runner": {"parallelism": 0, "become": []}`), nil, []string{
			`$.bash`,
			"$.bootstrap",
			"$.runner.become",
			"$.runner.parallelism",
		}},
		"null": {node(`, "group": null`), nil, []string{
			"$.nodes.a.group",
		}},

		// keys and names
		"unknown keys": {top(`, "http_backends": {}, "zzz": 1, "http_backend": {"adress": "x", "password": "p"}`), nil, []string{
			`$.http_backend.adress`,
			`$.http_backend.password`,
			`$.http_backends`,
			`$.zzz`,
		}},
		"unknown keys of a node": {node(`, "Host": "x", "ssh-opts": [], "runner": {"limits": {"conect": 1}}`), nil, []string{
			`$.nodes.a.Host`,
			`$.nodes.a.runner.limits.conect`,
			`$.nodes.a["ssh-opts"]`,
		}},
		"bad names": {`{"version": 1, "nodes": {"a..b": {"nixos_conf": "c", "host": "h", "group": "x/y", "tags": ["ok", "a b"]}}}`, nil, []string{
			`$.nodes["a..b"]`,
			`$.nodes["a..b"].group`,
			`$.nodes["a..b"].tags[1]`,
		}},
		"no nixos_conf": {`{"version": 1, "nodes": {"a": {"host": "h"}}}`, nil, []string{"$.nodes.a.nixos_conf"}},
		"no host":       {`{"version": 1, "nodes": {"a": {"nixos_conf": "c"}}}`, nil, []string{"$.nodes.a.host"}},

		// hosts
		"leading dashes": {`{"version": 1, "nodes": {"prod.app1": {"nixos_conf": "c", "host": "-oProxyCommand=x", "username": "-u", "ssh_opts": ["ProxyJump=-x", "-o", "ProxyJump=u@-y"]}}}`, nil, []string{
			`$.nodes["prod.app1"].host`,
			`$.nodes["prod.app1"].ssh_opts[0]`,
			`$.nodes["prod.app1"].ssh_opts[1]`,
			`$.nodes["prod.app1"].ssh_opts[2]`,
			`$.nodes["prod.app1"].username`,
		}},
		"a blank in the host": {strings.Replace(minimal, `"h"`, `"h h"`, 1), nil, []string{"$.nodes.a.host"}},
		"a user in the host":  {strings.Replace(minimal, `"h"`, `"u@h"`, 1), nil, []string{"$.nodes.a.host"}},
		"a port in the host":  {strings.Replace(minimal, `"h"`, `"h:22"`, 1), nil, []string{`$.nodes.a.host`}},
		"a URL for a host":    {strings.Replace(minimal, `"h"`, `"ssh://h"`, 1), nil, []string{"$.nodes.a.host"}},
		"two nodes on one host and port": {`{"version": 1, "ssh": {"ssh_opts": ["port=2222"]}, "nodes": {
			"a": {"nixos_conf": "c", "host": "H"},
			"b": {"nixos_conf": "c", "host": "h", "ssh_opts": ["Port 2222", "Port=1"]},
			"c": {"nixos_conf": "c", "host": "h", "ssh_opts": []},
			"d": {"nixos_conf": "c", "host": "x", "ssh_opts": ["HostName=h", "Port=22"]},
			"e": {"nixos_conf": "c", "host": "h", "ssh_opts": ["ProxyJump=j"]}}}`, nil, []string{
			"$.nodes.b.host",
			"$.nodes.d.host",
		}},
		"a default's problem is listed once": {`{"version": 1, "ssh": {"username": "-x", "ssh_opts": ["Port=0"]}, "nodes": {
			"a": {"nixos_conf": "c", "host": "h"}, "b": {"nixos_conf": "c", "host": "i"}}}`, nil, []string{
			`$.ssh.ssh_opts[0]`,
			`$.ssh.username`,
		}},
		"ssh_opts": {node(`, "ssh_opts": ["Port=x", "nothing", "Port=", 1]`), nil, []string{
			`$.nodes.a.ssh_opts[0]`,
			`$.nodes.a.ssh_opts[1]`,
			`$.nodes.a.ssh_opts[2]`,
			`$.nodes.a.ssh_opts[3]`,
			`$.nodes.a.ssh_opts[3]`,
		}},
		"an unknown option, and HostName with a space": {node(`, "ssh_opts": ["Port=22", "Bogus=1", "HostName=a b"]`), nil, []string{
			`$.nodes.a.ssh_opts[1]`,
			`$.nodes.a.ssh_opts[2]`,
		}},
		"ssh_opts as a string that contains no list": {node(`, "ssh_opts": "Port=1"`), nil, []string{
			`$.nodes.a.ssh_opts`,
		}},
		"host keys": {`{"version": 1, "nodes": {
			"a": {"nixos_conf": "c", "host": "h", "host_key": "SHA256:xyz"},
			"b": {"nixos_conf": "c", "host": "i", "host_key": "h ssh-ed25519 AAAA"},
			"c": {"nixos_conf": "c", "host": "j", "host_key": "ssh-rsa AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"}}}`, nil, []string{
			"$.nodes.a.host_key",
			"$.nodes.b.host_key",
			"$.nodes.c.host_key",
		}},
		"~ without HOME":    {node(`, "key_file": "~/k"`), nil, []string{`$.nodes.a.key_file`}},
		"~ of another user": {node(`, "key_file": "~u/k"`), []string{"HOME=/root"}, []string{`$.nodes.a.key_file`}},

		// the environment
		"SSH_USER": {minimal, []string{"SSH_USER=-l"}, []string{`SSH_USER`}},
		"SSH_NODES names an unknown node": {minimal, []string{`SSH_NODES={"b": {}, "prod.x": {"user": "x"}}`}, []string{
			"SSH_NODES.b",
			`SSH_NODES["prod.x"]`,
			`SSH_NODES["prod.x"].user`,
		}},
		"SSH_NODES with a bad host":   {minimal, []string{`SSH_NODES={"a": {"host": "-x"}}`}, []string{`SSH_NODES.a.host`}},
		"SSH_NODES with invalid JSON": {minimal, []string{`SSH_NODES={"a": `}, []string{"SSH_NODES: line 1, column 7"}},
		"SSH_NODES with a list":       {minimal, []string{`SSH_NODES=[]`}, []string{"SSH_NODES"}},
		"BOOTSTRAP=true":              {minimal, []string{"BOOTSTRAP=true"}, []string{`BOOTSTRAP`}},
		"numbers and methods in TF_HTTP_*": {minimal, []string{"TF_HTTP_RETRY_MAX=-1", "TF_HTTP_RETRY_WAIT_MIN=1s", "TF_HTTP_LOCK_METHOD=lock"}, []string{
			`TF_HTTP_LOCK_METHOD`,
			`TF_HTTP_RETRY_MAX`,
			`TF_HTTP_RETRY_WAIT_MIN`,
		}},

		// the backend
		"user information in an address": {top(`, "http_backend": {"address": "http://u:hunter2@h/s"}`), nil, []string{
			"$.http_backend.address",
		}},
		"addresses": {minimal, []string{"TF_HTTP_ADDRESS=u:hunter2@h:x", "TF_HTTP_LOCK_ADDRESS=ftp://h/", "TF_HTTP_UNLOCK_ADDRESS=http://h/#f"}, []string{
			"TF_HTTP_ADDRESS",
			"TF_HTTP_LOCK_ADDRESS",
			"TF_HTTP_UNLOCK_ADDRESS",
		}},
		"lock address without unlock address": {top(`, "http_backend": {"lock_address": "http://h/l"}`), nil, []string{
			"$.http_backend.lock_address",
		}},
		"the file's lock addresses under another address": {
			top(`, "http_backend": {"address": "http://h/s", "lock_address": "http://h/l", "unlock_address": "http://h/u"}`),
			[]string{"TF_HTTP_ADDRESS=http://i/s"},
			[]string{"TF_HTTP_ADDRESS"},
		},
		"user without password": {top(`, "http_backend": {"username": "u"}`), nil, []string{
			"$.http_backend.username",
		}},
		"password without user": {minimal, []string{"TF_HTTP_PASSWORD=p"}, []string{
			"$.http_backend.username",
		}},
		"headers": {top(`, "http_backend": {"headers": {"Content-MD5": "x", "a b": "x", "X": "a\nb", "Authorization": "t"}, "username": "u"}`), []string{"TF_HTTP_PASSWORD=p"}, []string{
			"$.http_backend.headers.Authorization",
			"$.http_backend.headers.X",
			`$.http_backend.headers["Content-MD5"]`,
			`$.http_backend.headers["a b"]`,
		}},
		"client certificate without its key": {minimal, []string{"TF_HTTP_CLIENT_CERTIFICATE_PEM=x"}, []string{
			"$.http_backend.key_file",
		}},
		"waits": {top(`, "http_backend": {"retry_wait_min": 31}`), nil, []string{"$.http_backend.retry_wait_min"}},
		"self_backend without a node": {top(`, "self_backend": {"port": 70000}`), nil, []string{
			"$.self_backend.node", "$.self_backend.port",
		}},
		"self_backend names an unknown node": {top(`, "self_backend": {"node": "aa", "path": "x", "scheme": "htps"}`), nil, []string{
			`$.self_backend.node`,
			`$.self_backend.path`,
			`$.self_backend.scheme`,
		}},

		// later versions
		"circuits": {`{"version": 1, "circuits": ["", 1]}`, nil, []string{
			"$.circuits[0]",
			"$.circuits[1]",
		}},
		"neither nodes nor circuits": {`{"version": 1, "nodes": {}, "circuits": []}`, nil, []string{"$.nodes"}},
		"settings of a node": {node(`, "runner": {"become": [""], "parallelism": 1, "limits": {"guard": 4}}`), nil, []string{
			"$.nodes.a.runner.become[0]",
			"$.nodes.a.runner.limits.guard",
			"$.nodes.a.runner.parallelism",
		}},
		"health checks": {top(`, "runner": {"health": [
			{"name": "none"}, {"name": "two", "tcp": "h:1", "unit": "u.service"}, {"name": "two", "tcp": "h", "from": "moon"},
			{"name": "w", "http": {"url": "https://u:p@h/"}, "when": "never"}, {"name": "c", "command": ["x"], "from": "node"},
			{"name": "u", "unit": "-x"}, {"name": "s", "http": {"url": "gopher://h"}}]}`), nil, []string{
			"$.runner.health[0]",
			"$.runner.health[1]",
			`$.runner.health[2].from`,
			`$.runner.health[2].name`,
			`$.runner.health[2].tcp`,
			"$.runner.health[3].http.url",
			`$.runner.health[3].when`,
			"$.runner.health[4].from",
			`$.runner.health[5].unit`,
			"$.runner.health[6].http.url",
		}},
		"waves": {top(`, "runner": {"waves": [[], [""], "x"]}`), nil, []string{
			"$.runner.waves[0]",
			`$.runner.waves[1][0]`,
			"$.runner.waves[2]",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			for _, p := range problemsOf(t, write(t, c.text, c.env...)) {
				place := p.Path
				if strings.HasPrefix(p.Text, "line ") { // line 1, column 2: …
					position, _, _ := strings.Cut(p.Text, ": ")
					place += ": " + position
				}
				got = append(got, place)
				if strings.Contains(p.String(), "hunter2") {
					t.Errorf("the password is in the problem: %s", p)
				}
			}
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Errorf("Load(%s) (-want +got):\n%s", name, diff)
			}
		})
	}
}

func TestUnknownKeySuggestsTheSimilarOne(t *testing.T) {
	for text, want := range map[string]string{
		node(`, "Host": "x"`):                                    `"host"`,
		node(`, "ssh-opts": []`):                                 `"ssh_opts"`,
		top(`, "http_backend": {"adress": "x"}`):                 `"address"`,
		top(`, "self_backend": {"node": "a", "scheme": "htps"}`): `"https"`,
	} {
		if p := problemsOf(t, write(t, text)); len(p) != 1 || !strings.Contains(p[0].Hint, want) {
			t.Errorf("Load(%s) = %v, want a hint with %s", text, p, want)
		}
	}
}

func TestFrequentMistakesHaveAHint(t *testing.T) {
	for text, want := range map[string]string{
		`{"version": 1, }`: "comma",
		top(`, "http_backend": {"address": "states.example.org:8080/state/a/b"}`): "https://",
	} {
		if p := problemsOf(t, write(t, text)); len(p) != 1 || !strings.Contains(p[0].Hint, want) {
			t.Errorf("Load(%s) = %v, want a hint with %s", text, p, want)
		}
	}
}

func TestMissingKeyFileIsNoProblem(t *testing.T) {
	o := write(t, node(`, "key_file": "none"`))
	s := load(t, o)
	if got, want := s.Nodes["a"].KeyFile, filepath.Join(s.Dir, "none"); got != want {
		t.Errorf("KeyFile = %q, want %q", got, want)
	}
	if _, err := os.Stat(s.Nodes["a"].KeyFile); err == nil {
		t.Error("the key file is there")
	}
}
