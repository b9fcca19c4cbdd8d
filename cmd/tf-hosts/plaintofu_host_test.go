package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// The file in docs/how-to/from-opentofu.md#deploy-from-plain-opentofu deploys under tofu, and a rollback fails the apply.
func TestSlowPlainOpenTofuPage(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r, h := newRig(t, fleet), fleet.Hosts[0]
	r.writeFile("main.tf", fences(t, howTo(t, "from-opentofu.md#Deploy from plain OpenTofu"))[0].text)
	r.knowHosts() // creates .ssh
	r.writeFile(".ssh/id_ed25519", readFile(t, fleet.KeyFile()))
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	if err := os.Symlink(self, filepath.Join(bin, "tf-hosts")); err != nil {
		t.Fatal(err)
	}
	r = r.with("PATH="+bin+":"+os.Getenv("PATH"), "TF_VAR_host="+h.Addr(), "TF_VAR_host_key="+h.HostKey())
	tofu := func(code int, system *fleettest.Closure, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), tofutest.Engine(t).Path, args...)
		cmd.Dir, cmd.Env = r.dir, append(append(os.Environ(), r.environ...), "TF_VAR_system="+system.Drv)
		if out, err := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != code {
			t.Fatalf("tofu %q: %v, want exit code %d\n%s", args, err, code, out)
		}
	}

	good := r.system("web1", fleettest.ClosureSpec{Version: "1"})
	tofu(0, good, "init")
	tofu(0, good, "apply", "-auto-approve")
	r.wantRuns(h, good, "1")
	tofu(0, good, "plan", "-detailed-exitcode")

	bad := r.system("web1", fleettest.ClosureSpec{Version: "2", Behaviour: map[string]fleettest.Behaviour{"activate": {Exit: 2}}})
	tofu(1, bad, "apply", "-auto-approve")
	r.wantRuns(h, good, "1")
	tofu(2, bad, "plan", "-detailed-exitcode")

	fixed := r.system("web1", fleettest.ClosureSpec{Version: "3"})
	tofu(0, fixed, "apply", "-auto-approve")
	r.wantRuns(h, fixed, "3")
}
