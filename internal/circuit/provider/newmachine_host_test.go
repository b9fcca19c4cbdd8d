package provider

import (
	"context"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The jump host gets its login key late, too, and sudo wants a password that somebody types.
func TestSlowNewMachineBehindANewJumpHost(t *testing.T) {
	t.Parallel()
	fleet := newFleet(t, "jump", "a")
	jump, h := fleet.Hosts[0], fleet.Hosts[1]
	on(t, h, "useradd -m ada; echo ada:pw | chpasswd; cp -r /root/.ssh /home/ada; chown -R ada /home/ada; echo 'ada ALL=(ALL) ALL' >/etc/sudoers.d/ada")
	on(t, jump, "mv /root/.ssh /root/later")
	d := newDeployer(t, fleet, RuntimeConfig{
		Person: remote.NewPerson(func(context.Context, string) (string, error) { return "pw", nil }),
		Events: func(e tfhosts.Event) {
			if e.Kind == tfhosts.EventNotice { // the first login has failed
				on(t, jump, "[ -e /root/.ssh ] || mv /root/later /root/.ssh")
			}
		},
	})
	l := jsonLogin(map[string]any{
		"host": h.Addr(), "user": "ada", "become": true, "private_key_file": fleet.KeyFile(), "host_key": h.HostKey(), "jump_hosts": []any{"root@" + jump.Addr()}, "timeout": "1m",
	})
	d.hosts.Conns.expectNew(l)
	if err := d.hosts.Conns.host(l).CheckLogin(t.Context()); err != nil {
		t.Error(err)
	}
}
