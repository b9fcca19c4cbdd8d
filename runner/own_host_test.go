package runner_test

import (
	"context"
	"encoding/json"
	"os"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// runOnHost is the main function of the test program on a host. It reads a request and prints the verdict.
func runOnHost(verb string) {
	var req runner.Request
	if err := json.NewDecoder(os.Stdin).Decode(&req); err != nil {
		panic(err)
	}
	pool := remote.NewPool(remote.Config{KnownHosts: "/root/known_hosts", ConfigFile: "none"})
	defer pool.Close()
	r := runner.New(runner.Config{Dial: pool.Dial})
	var v tfhosts.Verdict
	if verb == "rollback" {
		v = r.Rollback(context.Background(), req)
	} else {
		v = r.Deploy(context.Background(), req)
	}
	if err := json.NewEncoder(os.Stdout).Encode(v); err != nil {
		panic(err)
	}
}

func TestHostDeploysItself(t *testing.T) { hostDeploysItself(t, true) }

func TestSlowHostDeploysItself(t *testing.T) { hostDeploysItself(t, false) }

// hostDeploysItself runs either the main cases or all others.
func hostDeploysItself(t *testing.T, main bool) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	for to, from := range map[string]string{"/root/program": "/proc/self/exe", "/root/key": b.fleet.KeyFile()} {
		text, err := os.ReadFile(from)
		if err != nil {
			t.Fatal(err)
		}
		b.write(to, string(text))
	}
	const (
		db      = "[Service]\nExecStart=sleep infinity\n"
		ci      = "[Unit]\nRequires=db.service\n" + db
		changed = "Environment=CHANGED=1\n"
		job     = "echo $$ >/sys/fs/cgroup/system.slice/ci.service/cgroup.procs; "
		session = "systemd-run --quiet --scope --slice=user.slice "
	)
	running := b.closure(fleettest.ClosureSpec{Name: "own", Units: map[string]string{"ci.service": ci, "db.service": db}}).Out
	b.want(b.deploy(runner.Request{Built: running}), tfhosts.Deployed, running)
	for _, row := range []struct {
		name, from, verb string
		ci, db           string
		want             tfhosts.Status
		hint             string
	}{
		{"its unit changes", job, "deploy", ci + changed, db, tfhosts.CheckRefused, `"ci".restartIfChanged`},
		{"its unit restarts", job, "rollback", ci + "X-StopIfChanged=false\n", db, tfhosts.CheckRefused, `"ci".restartIfChanged`},
		{"its unit is removed", job, "deploy", "", db, tfhosts.CheckRefused, `"ci"`},
		{"a required unit changes", job, "deploy", ci, db + changed, tfhosts.CheckRefused, `"db".restartIfChanged`},
		{"from a container", job + "unshare --fork --pid --cgroup --mount-proc ", "deploy", ci + changed, db, tfhosts.CheckRefused, `"ci"`},
		{"another unit changes", job, "deploy", ci, db, tfhosts.Deployed, ""},
		{"its key changes", job, "key", ci, db, tfhosts.CheckRefused, `"restart"`},
		{"its key stays", "install -m 600 /dev/null /root/token; " + job, "key", ci, db, tfhosts.Deployed, ""},
		{"its unit is not restarted", job, "deploy", ci + changed + "X-RestartIfChanged=false\n", db, tfhosts.Deployed, ""},
		{"from a session", session, "deploy", ci, db + changed, tfhosts.Deployed, ""},
		{"a reboot", session, "reboot", ci, db, tfhosts.Degraded, "systemctl reboot"},
	} {
		if main != (row.name == "its unit changes" || row.name == "a reboot") {
			continue
		}
		b.row(t, row.name, func(t *testing.T) {
			spec := fleettest.ClosureSpec{Name: "own", Marker: row.name, Units: map[string]string{"db.service": row.db}}
			if row.ci != "" {
				spec.Units["ci.service"] = row.ci
			}
			req := runner.Request{Name: "prod.h1", Node: b.node("")}
			if row.verb == "key" {
				req.Keys = []tfhosts.KeyFile{key("/root/token", "", "ci.service")}
			}
			if row.verb == "reboot" {
				spec.Files, req.Settings.RebootIfNeeded = map[string]string{"kernel": "new"}, new(true)
			}
			req.Built, req.Node.Host, req.Node.KeyFile = b.closure(spec).Out, "127.0.0.1", "/root/key"
			if err := b.host.CopyClosure(t.Context(), req.Built); err != nil {
				t.Fatal(err)
			}
			input, err := json.Marshal(req)
			if err != nil {
				t.Fatal(err)
			}
			b.write("/root/request", string(input))
			var v tfhosts.Verdict
			if err := json.Unmarshal([]byte(b.shell(row.from+"/root/program on-host "+row.verb+" </root/request")), &v); err != nil {
				t.Fatal(err)
			}
			t.Log(v, v.Hint, v.Log)
			if row.want != tfhosts.CheckRefused {
				running = req.Built
			}
			b.want(v, row.want, running)
			if !strings.Contains(v.Hint.String(), row.hint) {
				t.Errorf("hint = %q, want %s in it", v.Hint, row.hint)
			}
		})
	}
}
