//go:build vm

package main

import (
	"os"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// vmInstaller calls testdata/vminstall.sh on the host.
const vmInstaller = `if [ "$TF_HOSTS_INSTALL_PHASE" = install ]; then
	nix-store --export $(nix-store --query --requisites "$TF_HOSTS_SYSTEM") | ssh "$host" nix-store --store /mnt --import
fi
ssh "$host" sh -eus "$TF_HOSTS_INSTALL_PHASE" "$TF_HOSTS_SYSTEM" <vminstall.sh
if [ "$TF_HOSTS_INSTALL_PHASE" = kexec ]; then
	until timeout 30 ssh "$host" grep -q installer /etc/os-release; do sleep 2; done
fi`

func TestVMInstall(t *testing.T) {
	t.Parallel()
	r := newTrialRig(t, fleettest.GRUB)
	script, err := os.ReadFile("testdata/vminstall.sh")
	r.check(err)
	r.writeFile("vminstall.sh", string(script))
	r.writeFile("age", "a key")
	r.check(r.host.RemoveNixOS(t.Context()))
	r.check(r.host.WriteFile(t.Context(), "/var/old", "of Debian", 0o644))
	c := r.system(trialNode, fleettest.ClosureSpec{Boot: &fleettest.BootSpec{Loader: r.loader}, Units: map[string]string{
		"first.service": "[Unit]\nBefore=ssh.service\n[Service]\nType=oneshot\nExecStart=/bin/cp /var/lib/keys/age /run/at-boot\n",
	}})
	r.nodes[trialNode]["install"] = map[string]any{"command": []string{"sh", "-ec", vmInstaller}}
	r.nodes[trialNode]["keys"] = map[string]any{"age": map[string]any{"file": "age"}}
	r.runner["limits"] = map[string]any{"install": 600}

	r.want(0, "apply", "--install", trialNode) // the node has the host key of the old system
	r.wantVerdicts(map[string]tfhosts.Status{trialNode: tfhosts.Installed})
	r.wantSettled(c.Out)
	console, err := r.host.ConsoleOfBoot(1)
	r.check(err)
	if n := strings.Count(console, "stage 1: starting"); n != 2 || r.host.Boots() != 2 {
		t.Errorf("%d kernels in the first of %d boots, want a kexec and one reboot", n, r.host.Boots())
	}
	got, err := r.host.Shell(t.Context(), "test ! -e /var/old && sfdisk --part-label /dev/vda 3 && cat /run/at-boot")
	if r.check(err); got != "installed\na key" {
		t.Errorf("the partition and the key of the first boot: %q", got)
	}
}
