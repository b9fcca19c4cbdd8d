//go:build vm

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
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

// TestVMInstall replaces a machine whose volume has data, and installs it once the volume is empty. The installer formats both disks.
func TestVMInstall(t *testing.T) {
	t.Parallel()
	r := newTrialRigOn(t, fleettest.HostConfig{VM: fleettest.GRUB, Volume: true})
	shell := func(script string) string {
		t.Helper()
		out, err := r.host.Shell(t.Context(), script)
		r.check(err)
		return out
	}
	script, err := os.ReadFile("testdata/vminstall.sh")
	r.check(err)
	r.writeFile("vminstall.sh", string(script))
	r.writeFile("age", "a key")
	r.check(r.host.RemoveNixOS(t.Context()))
	r.check(r.host.WriteFile(t.Context(), "/var/old", "of Debian", 0o644))
	shell("mkdir /run/data; echo customers >/run/data/table; mkfs.ext4 -q -L database -d /run/data /dev/vdb")
	c := r.system(trialNode, fleettest.ClosureSpec{Boot: &fleettest.BootSpec{Loader: r.loader}, Units: map[string]string{
		"first.service": "[Unit]\nBefore=ssh.service\n[Service]\nType=oneshot\nExecStart=/bin/cp /var/lib/keys/age /run/at-boot\n",
	}})
	node := r.nodes[trialNode]
	delete(node, "host")
	delete(node, "host_key")
	node["install"] = map[string]any{"command": []string{"sh", "-ec", vmInstaller}}
	node["keys"] = map[string]any{"age": map[string]any{"file": "age"}}
	r.runner["limits"] = map[string]any{"install": 600}
	r.more = map[string]any{"root_module": "infra", "machines": "machines.json"}
	r.check(os.Mkdir(filepath.Join(r.dir, "infra"), 0o700))
	r.writeFile("infra/main.tf", fmt.Sprintf(`resource "terraform_data" "machine" {}
output "machines" { value = { %q = { id = terraform_data.machine.id, host = %q } } }`, trialNode, r.host.Addr()))
	r.want(tfhosts.ExitNodesFailed, "apply") // the machine is older than its resource

	// For the new machine, the virtual one boots again, with other host keys.
	shell(`for type in ed25519 ecdsa; do rm /etc/ssh/ssh_host_${type}_key; ssh-keygen -q -N '' -t $type -f /etc/ssh/ssh_host_${type}_key; done`)
	create := sync.OnceFunc(func() {
		if err := errors.Join(r.host.Reboot(t.Context()), r.host.RemoveNixOS(t.Context())); err != nil {
			t.Error(err)
		}
	})
	res := r.asking(func(op string) {
		if op == "apply" {
			create()
		}
	}).with(asksAll+"=1").tfHosts("apply", "-replace=terraform_data.machine")
	if got := shell("debugfs -R 'cat /table' /dev/vdb"); got != "customers\n" {
		t.Fatalf("the volume has %q", got)
	}
	r.wantVerdicts(map[string]tfhosts.Status{trialNode: tfhosts.CheckRefused})
	wantPrinted(t, res, "/dev/vda", "4.0 GiB", "/dev/vdb", "16 MiB", "database")

	shell("dd if=/dev/zero of=/dev/vdb bs=1M count=16 conv=fsync")
	r.want(0, "apply")
	r.wantVerdicts(map[string]tfhosts.Status{trialNode: tfhosts.Installed})
	r.wantSettled(c.Out)
	console, err := r.host.ConsoleOfBoot(2)
	r.check(err)
	if n := strings.Count(console, "stage 1: starting"); n != 2 || r.host.Boots() != 3 {
		t.Errorf("%d kernels in the second of %d boots, want a kexec and one reboot", n, r.host.Boots())
	}
	got := shell("test ! -e /var/old && sfdisk --part-label /dev/vda 3 && e2label /dev/vdb && cat /run/at-boot")
	if got != "installed\nformatted\na key" {
		t.Errorf("the partition, the volume and the key of the first boot: %q", got)
	}
}
