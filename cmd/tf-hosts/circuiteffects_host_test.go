package main

import (
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// stepsOnWeb1 writes a circuit. Each step is its name, its type and its arguments, separated by " | ".
func (r *circuitRig) stepsOnWeb1(steps ...string) {
	var b strings.Builder
	for _, step := range steps {
		words := strings.Split(step, " | ")
		fmt.Fprintf(&b, "step %q {\n%s {\n%s\n}\n}\n", words[0], words[1], strings.Join(words[2:], "\n"))
	}
	r.circuit("c.circuit.hcl", "circuit \"c\" {\nhosts = { web1 = \"{web1}\" }\nssh {\nuser = \"deploy\"\nbecome = true\nprivate_key_file = \"{key}\"\n}\n"+b.String()+"}\n")
}

func TestSlowApplyHasThePlannedEffect(t *testing.T) {
	t.Parallel()
	shared := newCircuitRig(t, "web1")
	shared.environ = append(shared.environ, "CONN3X_HMAC_KEY="+strings.Repeat("a", 32))
	row := func(name string, run func(t *testing.T, r *circuitRig)) {
		shared.row(t, name, func(t *testing.T, r *rig) { run(t, &circuitRig{r, shared.hosts}) })
	}
	row("a later step undoes an earlier one", func(t *testing.T, r *circuitRig) {
		const file = `undone | file | path = "/srv/undone" | content = "ours"`
		for _, command := range []string{"echo other >", "rm"} { // the file step is new at first, and then unchanged
			r.stepsOnWeb1(file, `later | command | command = "`+command+` /srv/undone"`)
			if _, said, _ := strings.Cut(r.want(tfhosts.ExitFailed, "apply").stderr, "at the end of the apply"); !strings.Contains(said, "by command") {
				t.Errorf("the error does not name the other step: %s", said)
			}
			r.want(0, "apply")
		}
	})
	row("an edit after a saved plan", func(t *testing.T, r *circuitRig) {
		for _, content := range []string{"content", "content_wo"} {
			file := fmt.Sprintf(`%s | file | path = "/srv/%[1]s" | %[1]s = "ours" | mode = `, content)
			r.stepsOnWeb1(file + `"600"`)
			r.want(0, "apply")
			r.stepsOnWeb1(file + `"640"`)
			r.want(0, "plan", "--", "-out=saved")
			r.on("web1", "printf edit >/srv/"+content)
			r.want(tfhosts.ExitFailed, "apply", "saved")
			if got := r.on("web1", "cat /srv/"+content); got != "edit" {
				t.Errorf("the file has %q", got)
			}
			r.want(0, "apply")
		}
	})
	row("another HMAC key", func(_ *testing.T, r *circuitRig) {
		r.stepsOnWeb1(`secret | file | path = "/srv/secret" | content_wo = "ours"`)
		r.want(0, "apply")
		r.want(0, "status")
		r.on("web1", "printf edit >/srv/secret")
		r.with("CONN3X_HMAC_KEY="+strings.Repeat("b", 32)).want(tfhosts.ExitNodesFailed, "status")
	})
	row("a new archive at the same path", func(t *testing.T, r *circuitRig) {
		for _, version := range []string{"1", "2"} {
			data := r.on("web1", "cd /root; printf "+version+" >version; tar -cz version | base64 -w0")
			r.stepsOnWeb1(`upload | file | path = "/srv/upload" | content_base64 = "`+data+`"`,
				`copy | file | path = "/srv/app.tgz" | source_path = "/srv/upload"`,
				`unpack | archive | src = "/srv/app.tgz" | dest = "/srv/app" | creates = "/srv/app/version"`)
			r.want(0, "plan", "--", "-out=saved")
			r.want(0, "apply", "saved")
			if got := r.on("web1", "cat /srv/app/version"); got != version {
				t.Errorf("version %s is unpacked, want %s", got, version)
			}
		}
		r.converged()
	})
}

func TestSlowKilledCommandNeverRunsTwice(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.environ = append(r.environ, "TF_RECLAIM_OWN_LOCK=1")
	web := r.hosts["web1"]
	pass := []string{"pass", "--host", "ssh://deploy@" + web.Addr(), "--key-file", r.fleet.KeyFile(), "--host-key", web.HostKey(), "circuits"}
	for i, tt := range []struct {
		args   []string
		signal syscall.Signal
		all    bool
	}{
		{[]string{"apply"}, syscall.SIGKILL, true},
		{[]string{"apply"}, syscall.SIGKILL, false},
		{[]string{"apply"}, syscall.SIGTERM, true},
		{[]string{"apply"}, syscall.SIGTERM, false},
		{pass, syscall.SIGKILL, false},
	} {
		dir := fmt.Sprint("/srv/killed", i)
		r.on("web1", "mkdir "+dir)
		r.stepsOnWeb1(fmt.Sprintf(`s%d | command | working_dir = %q | creates = "%[2]s/done" | command = "%s"`, i, dir,
			"echo begin >>log; until test -e go; do sleep 0.1; done; echo end >>log; touch done"))
		log := func() string { return strings.TrimSpace(r.on("web1", "echo $(cat "+dir+"/log 2>/dev/null)")) }
		first, printed := r.start(tt.args...)
		eventually(t, time.Minute, "the command begins", func() bool { return log() != "" })
		pids := []int{first.Process.Pid}
		if tt.all {
			pids = append(pids, tofusIn(r.dir)...)
		}
		before := printed.String()
		for _, pid := range pids {
			_ = syscall.Kill(pid, tt.signal)
		}
		if tt.signal == syscall.SIGTERM { // tf-hosts waits for the command, until a CI runner kills it
			eventually(t, time.Minute, "tf-hosts reacts", func() bool { return printed.String() != before })
			_ = first.Process.Kill()
		}
		_ = first.Wait()
		holder := regexp.MustCompile(" " + strings.TrimSpace(r.on("web1", "pgrep -of 'echo [b]egin'")) + `\b`)
		second, said := r.start(tt.args...)
		t.Cleanup(func() {
			_ = second.Process.Kill()
			t.Logf("after %v:\n%s", tt, said)
		})
		eventually(t, time.Minute, "the next run names the process that it waits for", func() bool {
			return log() != "begin" || holder.MatchString(said.String())
		})
		r.on("web1", "touch "+dir+"/go")
		wantExit(t, 0, second, said)
		if got := log(); got != "begin end" {
			t.Errorf("%+v: the log is %q", tt, got)
		}
	}
}
