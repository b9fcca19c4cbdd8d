package runner_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// damage empties the files of a store path and of everything that only this path needs, as a power cut does.
func (b *bed) damage(path string) {
	b.t.Helper()
	b.shell(`nix-store -qR /run/current-system >/root/running
		find $(nix-store -qR ` + path + ` | grep -vxFf /root/running) -type f -exec truncate -s 0 {} +`)
}

// wantWhole requires that a store path and everything that it needs is undamaged.
func (b *bed) wantWhole(path string) {
	b.t.Helper()
	b.shell(`paths=$(nix-store -qR ` + path + `) && nix-store --verify-path $paths && [ -z "$(find /nix/var -name 'tf-hosts-repair.*')" ]`)
}

func TestSlowDamagedPathsAreSentAgain(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}}})
	b.shell("ln -sfn bash /bin/sh") // as on NixOS; the slow test has dash
	system := func(marker string) string {
		return b.closure(fleettest.ClosureSpec{
			Name: "damaged", Marker: marker, Bare: true, Packages: []string{"shared-1"}, PayloadBytes: 1000, Files: map[string]string{"initrd": "whole"},
		}).Out
	}
	one, two := system("one"), system("two")
	b.row(t, "another system needs a damaged path", func(*testing.T) {
		b.shell("echo 'auto-optimise-store = true' >>/etc/nix/nix.conf") // the damage also reaches /nix/store/.links
		if err := b.host.CopyClosure(t.Context(), one); err != nil {
			b.t.Fatal(err)
		}
		b.damage(one)
		b.shell("mount --bind -o ro /nix/store /nix/store") // as on NixOS
		defer b.shell("umount /nix/store; sed -i /auto-optimise/d /etc/nix/nix.conf")
		node := b.node("")
		node.Username = "deploy"
		b.want(b.deploy(runner.Request{Node: node, Built: two}), tfhosts.Deployed, two)
		b.wantWhole(two)
	})
	boot := runner.Request{Built: one, Settings: tfhosts.NodeSettings{Goal: "boot"}}
	inBoot := "/boot/EFI/nixos/" + filepath.Base(one) + "-initrd.efi"
	wantInBoot := func(want string) {
		b.t.Helper()
		b.wantEach(b.deploy(boot), tfhosts.RebootPending, two, one, one)
		b.wantWhole(one)
		if got := b.shell("cat " + inBoot); got != want {
			b.t.Errorf("the initrd in /boot is %q, want %q", got, want)
		}
	}
	b.row(t, "the same system, of which the boot loader has a damaged copy", func(*testing.T) {
		b.shell("mkdir -p /boot/EFI/nixos; touch " + inBoot)
		wantInBoot("whole")
	})
	b.row(t, "the boot default is damaged", func(*testing.T) {
		b.damage(one)
		b.shell("true >" + inBoot)
		b.shell(`printf '#!/bin/sh\necho "$*" >>/root/arguments; exec /usr/bin/xargs "$@"' | install /dev/stdin /usr/local/bin/xargs`)
		defer b.shell("rm /usr/local/bin/xargs")
		b.cfg.Nix = nix.New(nix.Config{Options: []string{"--option", "extra-substituters", "http://user:TOKEN@127.0.0.1:1"}})
		wantInBoot("whole")
		if got := b.shell("grep repair-path /root/arguments"); strings.Contains(got, "TOKEN") {
			b.t.Errorf("the host got the password of a cache: %s", got)
		}
	})
	b.row(t, "secrets in the initrd are not damage", func(t *testing.T) {
		b.shell("printf ' secrets' >>" + inBoot)
		b.ops()
		wantInBoot("whole secrets")
		if ops := b.ops(); slices.Contains(ops, "copy.repair") || slices.Contains(ops, "activate.start") {
			t.Errorf("operations = %v, want no repair and no activation", ops)
		}
	})
	b.row(t, "the packages of the running system are not read, but its initrd is", func(t *testing.T) {
		b.shell("truncate -s 0 " + two + "/initrd $(cat " + two + "/payload)/data")
		b.want(b.deploy(runner.Request{Built: two}), tfhosts.Deployed, two)
		if got := b.shell("cat " + two + "/initrd $(cat " + two + "/payload)/data"); got != "whole" {
			t.Errorf("the initrd and the package have %q, want only the initrd to be repaired", got)
		}
	})
}

func TestSlowDamageInEveryKindOfDeploy(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "kinds", Bare: true, PayloadPaths: 3, PayloadBytes: 100_000})
	rollback := func(to string) tfhosts.Verdict {
		req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: to}
		v := runner.New(b.cfg).Rollback(t.Context(), req)
		b.t.Log(v, v.Log)
		return v
	}
	b.row(t, "the host restarts after the copy", func(*testing.T) {
		b.cfg.Fault = func(op string) error {
			if op != "copy.sync" {
				return nil
			}
			b.damage(c.Out)
			return b.host.Reboot(t.Context())
		}
		b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.CopyFailed, old)
	})
	b.row(t, "the repair is interrupted", func(*testing.T) {
		b.failAt("copy.repair")
		b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.CopyFailed, old)
		b.failAt()
		b.shell("mkdir /nix/var/tf-hosts-repair.99999999; rm -r " + c.Out) // Nix deletes a path before it repairs it
	})
	b.row(t, "dry-activate", func(*testing.T) {
		b.want(b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Goal: "dry-activate"}}), tfhosts.DryRun, old)
		b.wantWhole(c.Out)
	})
	b.row(t, "rollback", func(*testing.T) {
		b.damage(c.Out)
		b.want(rollback(c.Out), tfhosts.CopyFailed, old) // the host has named the system, so it gets nothing
		b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.Deployed, c.Out)
		b.wantWhole(c.Out)
	})

	onHost := func(version string) *fleettest.Closure {
		c, err := fleettest.NewClosure(filepath.Join(t.TempDir(), "c"), fleettest.ClosureSpec{
			Name: "onhost", Version: version, Bare: true, Marker: time.Now().String(), Packages: []string{"never-built-here-1"}, PayloadBytes: 1000,
		})
		if err == nil {
			err = c.Instantiate(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	build := func(c *fleettest.Closure, goal string) tfhosts.Verdict {
		return b.deploy(runner.Request{Node: b.node(c.File), Settings: tfhosts.NodeSettings{BuildOn: "target", Goal: goal}})
	}
	one, two := onHost("1"), onHost("2")
	b.row(t, "the host builds another system", func(*testing.T) {
		b.want(build(one, "dry-activate"), tfhosts.DryRun, c.Out)
		b.damage(one.Out + " " + one.Drv)
		b.want(build(two, "dry-activate"), tfhosts.DryRun, c.Out)
		b.wantWhole(two.Out + " " + two.Drv)
	})
	b.row(t, "nobody can repair it", func(t *testing.T) {
		v := rollback(one.Out) // its derivation is damaged, too
		b.want(v, tfhosts.CopyFailed, c.Out)
		if _, err := os.Stat(one.Out); err == nil || !strings.Contains(v.Message, one.Out) {
			t.Errorf("sentence = %q, want the damaged path, which this machine does not have", v.Message)
		}
	})
	b.row(t, "the host builds the same system", func(*testing.T) {
		b.want(build(one, ""), tfhosts.Deployed, one.Out)
		b.wantWhole(one.Out)
	})
	b.row(t, "reboot", func(t *testing.T) {
		b.wantEach(b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Goal: "boot"}}), tfhosts.RebootPending, one.Out, c.Out, c.Out)
		b.damage(c.Out)
		req := runner.Request{Name: "prod.h1", Node: b.node(""), Settings: tfhosts.NodeSettings{Allow: []string{tfhosts.AllowUnguardedReboot}}}
		b.wantEach(runner.New(b.cfg).Reboot(t.Context(), req), tfhosts.CopyFailed, one.Out, c.Out, c.Out)
		b.wantEach(b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Goal: "boot"}}), tfhosts.RebootPending, one.Out, c.Out, c.Out)
		b.want(runner.New(b.cfg).Reboot(t.Context(), req), tfhosts.Deployed, c.Out)
		b.wantWhole(c.Out)
	})
}
