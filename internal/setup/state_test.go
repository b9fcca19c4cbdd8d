package setup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func loadWithState(t *testing.T, members string, env map[string]string) (*tfhosts.Setup, error) {
	t.Helper()
	return Load(t.Context(), Options{
		Path: "tf-hosts.json", Text: []byte(`{"version": 1, "root_module": ".", ` + members + `}`),
		Env: Environment{Getenv: func(name string) string { return env[name] }},
	})
}

func TestStateIsRefusedByName(t *testing.T) {
	for _, c := range []struct{ members, variable, names string }{
		{`"state": "gs://b/k"`, "", "$.state"},
		{`"state": "s3://b"`, "", "$.state"},
		{`"state": "s3://b/dir/"`, "", "$.state"},
		{`"state": "s3://id:hunter2@b/k"`, "", "$.state"},
		{`"state": "postgres://ann:hunter2@db/states"`, "", "$.state"},
		{`"state": "postgres://ann:hunter2/x@db/states"`, "", "$.state"},
		{`"state": "postgres://db/states?password=hunter2"`, "", "$.state"},
		{`"state": "s3://b/k", "http_backend": {}`, "", "$.http_backend"},
		{`"state": "s3://b/k", "self_backend": {"node": ""}`, "", "$.self_backend"},
		{`"state": "s3://b/k", "bootstrap": true`, "", "$.bootstrap"},
		{`"state": "s3://b/k"`, "TF_HTTP_ADDRESS", "TF_HTTP_ADDRESS"},
	} {
		_, err := loadWithState(t, c.members, map[string]string{c.variable: "https://s.example.org/state/a/b"})
		if tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage || !strings.Contains(err.Error(), c.names) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s %s: %v", c.members, c.variable, err)
		}
	}
}

func TestGroupsInAStore(t *testing.T) {
	for address, want := range map[string]string{
		"s3://b/dir/k?region=r":                    "s3://b/dir/k-web?region=r",
		"postgres://db/states":                     "postgres://db/states?workspace=default-web",
		"postgres://db/states?workspace=w&table=t": "postgres://db/states?table=t&workspace=w-web",
	} {
		s, err := loadWithState(t, `"state": "`+address+`"`, nil)
		if err == nil {
			s, err = ForGroup(s, "web")
		}
		if err != nil || s.Backend.Address != want {
			t.Errorf("%s: %+v, %v; want %s", address, s, err, want)
		}
	}
}

func TestTakeoverTranslatesTheBackendBlock(t *testing.T) {
	for _, c := range []struct {
		kind, body, workspace, address string
		unused                         []string
	}{
		{kind: "s3", body: "bucket = \"b\"\nkey = \"a/k\"\nregion = \"r\"\nuse_lockfile = true\ndynamodb_table = \"t\"", address: "s3://b/a/k?region=r", unused: []string{"dynamodb_table"}},
		{kind: "s3", body: "bucket = \"b\"\nkey = \"k\"\nendpoints = { s3 = \"https://s:9\" }", address: "s3://b/k?endpoint=https://s:9"},
		{kind: "pg", body: `conn_str = "postgres://db/d"`, workspace: "w"},
		{kind: "pg", body: "conn_str = \"postgres://ann:hunter2@db/d\"\nschema_name = \"s\"", address: "postgres://ann@db/d?schema=s", unused: []string{"the password (set PGPASSWORD)"}},
		{kind: "s3", body: "bucket = \"b\"\nkey = var.key"},
		{kind: "s3", body: "bucket = \"b\"\nkey = \"k\"\nendpoints = { s3 = var.s3 }"},
		{kind: "s3", body: `bucket = "b"`},
		{kind: "pg", body: `conn_str = "host=db"`},
	} {
		dir := t.TempDir()
		path, tf := filepath.Join(dir, "tf-hosts.json"), filepath.Join(dir, "main.tf")
		for name, text := range map[string]string{path: `{"version": 1, "root_module": "."}`, tf: "terraform {\n  backend \"" + c.kind + "\" {\n" + c.body + "\n  }\n}\n"} {
			if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		f, err := ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		got, err := f.FindTakeover(Environment{Getenv: func(name string) string { return map[string]string{"TF_WORKSPACE": c.workspace}[name] }})
		switch {
		case c.address == "" && tfhosts.ExitCodeOf(err) == tfhosts.ExitUsage:
		case err != nil, got.Address != c.address, !slices.Equal(got.Unused, c.unused), string(got.Without) != "terraform {\n}\n":
			t.Errorf("%s: %+v, %v", c.body, got, err)
		}
	}
}

func TestArgumentsOfTheHTTPBackendNameTheirReplacement(t *testing.T) {
	for name, way := range map[string]string{
		"password": "TF_HTTP_PASSWORD", "skip_cert_verification": "ca_file",
		"client_ca_certificate_pem": "ca_file", "client_certificate_pem": "cert_file", "client_private_key_pem": "key_file",
	} {
		if _, err := loadWithState(t, `"http_backend": {"`+name+`": "x"}`, nil); err == nil || !strings.Contains(err.Error(), way) {
			t.Errorf("%s: %v, want %s", name, err, way)
		}
	}
	s, err := loadWithState(t, `"http_backend": {"retry_wait_min": 0, "retry_wait_max": 0}`, nil)
	if err != nil || s.Backend.RetryWaitMin != shortestRetryWait || s.Backend.RetryWaitMax != shortestRetryWait {
		t.Errorf("waits of 0 seconds: %+v, %v", s, err)
	}
}

func TestTakeoverOfAnHTTPBackend(t *testing.T) {
	const address = `address = "https://s/a";`
	for _, c := range []struct{ body, members, variable, want, refusal string }{
		{
			body: address + `headers = { X-T = "v" }; retry_max = 0; skip_cert_verification = false; update_method = "PUT"; username = "u"`,
			want: `{"address":"https://s/a","headers":{"X-T":"v"},"retry_max":0,"update_method":"PUT","username":"u"}`,
		},
		{variable: "https://s/a", want: `{}`},
		{body: address, members: `, "http_backend": {"address": "https://s/a"}`, want: `{"address":"https://s/a"}`},
		{body: address, members: `, "http_backend": {"address": "https://s/b"}`, refusal: "http_backend"},
		{body: address, members: `, "state": "s3://b/k"`, refusal: `"state"`},
		{body: address, variable: "https://s/b", refusal: "TF_HTTP_ADDRESS"},
		{refusal: "-backend-config"},
		{body: `address = "https://u:hunter2@s/a"`, refusal: "password_file"},
		{body: address + `password = "hunter2"`, refusal: "password_file"},
		{body: address + `client_ca_certificate_pem = file("ca")`, refusal: "ca_file"},
		{body: address + `skip_cert_verification = true`, refusal: "ca_file"},
		{body: address + `headers = { X-T = var.token }`, refusal: "X-T"},
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, "tf-hosts.json")
		for name, text := range map[string]string{
			path:                          `{"version": 1, "root_module": "."` + c.members + `}`,
			filepath.Join(dir, "main.tf"): strings.ReplaceAll(`terraform {; backend "http" {;`+c.body+`;};};`, ";", "\n"),
		} {
			if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		f, err := ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		takeover, err := f.FindTakeover(Environment{Getenv: func(name string) string { return map[string]string{"TF_HTTP_ADDRESS": c.variable}[name] }})
		if c.refusal != "" {
			if err == nil || !strings.Contains(err.Error(), c.refusal) || strings.Contains(err.Error(), "hunter2") {
				t.Errorf("%s: %v, want %s and no password", c.body, err, c.refusal)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := f.TakeOver(takeover); err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(path)
		if err != nil || gjson.GetBytes(text, "http_backend|@ugly").Raw != c.want {
			t.Errorf("%s: %s, %v, want %s", c.body, text, err, c.want)
		}
	}
}
