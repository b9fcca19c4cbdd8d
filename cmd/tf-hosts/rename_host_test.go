package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowFlagsAllowARenameAndAnUnknownSystem(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{})
	h, r := fleet.Hosts[0], newRig(t, fleet)
	r.onHost("app", h)
	named := func(name string) *fleettest.Closure {
		return r.system("app", fleettest.ClosureSpec{Files: map[string]string{"etc/hostname": name + "\n"}})
	}
	refused := map[string]tfhosts.Status{"app": tfhosts.CheckRefused}

	// Somebody has made a system on the host.
	if _, err := h.Shell(t.Context(), `cp -rL /run/current-system /tmp/by-hand && date +%N >/tmp/by-hand/when
nix-env -p /nix/var/nix/profiles/system --set "$(nix-store --add /tmp/by-hand)"`); err != nil {
		t.Fatal(err)
	}
	r.runner["replace_unknown"] = false
	db := named("db")
	if said := r.want(6, "apply").stderr; !strings.Contains(said, "will not be deployed") {
		t.Errorf("the need is not named before the first change:\n%s", said)
	}
	r.wantVerdicts(refused)
	r.want(0, "apply", "--allow=replace-unknown")

	web := named("web")
	r.want(6, "apply")
	r.wantVerdicts(refused)
	r.wantRuns(h, db, "1")
	r.want(0, "apply", "--allow=rename")
	r.wantRuns(h, web, "1")

	alone := r.with("nixos_conf="+db.Out, "username=root", "host="+h.Addr(), "key_file="+fleet.KeyFile(), "host_key="+h.HostKey())
	alone.want(tfhosts.CheckRefused.ExitCode(), "run")
	alone.want(0, "run", "--allow=rename")
	r.wantRuns(h, db, "1")
}
