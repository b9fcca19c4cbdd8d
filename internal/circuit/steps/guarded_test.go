package steps

import (
	"fmt"
	"strings"
	"testing"
)

func TestWhichChangesRunOnTrial(t *testing.T) {
	facts := loginFacts(parseReport("user ci\nhome /var/lib/ci\ngroup wheel\nkeys /var/lib/ci/.ssh/authorized_keys\nsshd /opt/sshd/*.conf\npath \nlink /srv/pam\t/etc/pam.d/common-auth\n"))
	for _, c := range []struct {
		kind string
		args Values
		want string // one of the items, or "" for no trial
	}{
		{"file", Values{"path": "/etc/nginx/nginx.conf"}, ""},
		{"file", Values{"path": "/etc/nginx/nginx.conf", "confirm_after": "30s"}, "[file /etc/nginx/nginx.conf]"},
		{"file", Values{"path": "/etc/systemd/system/sshguard.service"}, ""},
		{"file", Values{"path": "/var/lib/ci/notes"}, ""},
		{"file", Values{"path": "/etc/sudoers"}, "[file /etc/sudoers]"},
		{"file", Values{"path": "/etc/sudoers.d/ci"}, "[file /etc/sudoers.d/ci]"},
		{"file", Values{"path": "/etc/default/ssh"}, "[sshd restart]"},
		{"file", Values{"path": "/etc/ssh/sshd_config.d/a.conf"}, "[sshd]"},
		{"file", Values{"path": "/etc/nologin"}, "[file /etc/nologin]"},
		{"file", Values{"path": "/etc/pam.d/sshd"}, "[file /etc/pam.d/sshd]"},
		{"file", Values{"path": "/etc/shells"}, "[file /etc/shells]"},
		{"file", Values{"path": "/etc/resolv.conf"}, "[file /etc/resolv.conf]"},
		{"file", Values{"path": "/etc/network/interfaces"}, "[network]"},
		{"file", Values{"path": "/etc/netplan/a.yaml"}, "[network netplan]"},
		{"file", Values{"path": "/etc/nftables.conf"}, "[nft]"},
		{"file", Values{"path": "/etc/iptables/rules.v4"}, "[iptables]"},
		{"file", Values{"path": "/etc/fail2ban/jail.local"}, "[unit fail2ban.service]"},
		{"file", Values{"path": "/opt/rules", "reload": "nft -f /opt/rules"}, "[nft]"},
		{"file", Values{"path": "/opt/rules", "reload": "ip6tables-restore /opt/rules"}, "[iptables]"},
		{"file", Values{"path": "/etc/systemd/network/a.network"}, "[unit systemd-networkd.service]"},
		{"file", Values{"path": "/etc/systemd/system/ssh.service.d/a.conf"}, "[unit ssh.service]"},
		{"file", Values{"path": "/srv/pam"}, "[file /srv/pam]"},
		{"line", Values{"path": "/etc/ssh/sshd_config"}, "[sshd]"},
		{"line", Values{"path": "/etc/group"}, "[file /etc/group]"},
		{"ufw_rule", Values{"action": "deny", "from": "10.0.0.0/8"}, "[file /etc/ufw/user.rules]"},
		{"service_action", Values{"name": "sshd"}, "[unit sshd.service]"},
		{"user", Values{"name": "ci"}, "[user ci]"},
		{"user", Values{"name": "root"}, "[user root]"},
		{"file", Values{"path": "/opt/sshd/a.conf"}, "[sshd]"},
		{"link", Values{"path": "/etc/systemd/system/ssh.socket.d/port.conf"}, "[unit ssh.socket]"},
		{"line", Values{"path": "/etc/default/ufw"}, "[ufw]"},
		{"download", Values{"dest": "/var/lib/ci/.ssh/authorized_keys"}, "[file /var/lib/ci/.ssh/authorized_keys]"},
		{"directory", Values{"path": "/var/lib/ci"}, "[file /var/lib/ci]"},
		{"directory", Values{"path": "/var/lib/app"}, ""},
		{"authorized_key", Values{"user": "ci"}, "[file /var/lib/ci/.ssh/authorized_keys]"},
		{"authorized_key", Values{"user": "ada"}, ""},
		{"user", Values{"name": "ada"}, ""},
		{"group", Values{"name": "wheel"}, "[group wheel]"},
		{"service", Values{"name": "wg-quick@wg0"}, "[unit wg-quick@wg0.service]"},
		{"service", Values{"name": "nginx"}, ""},
		{"sysctl", Values{"name": "net.ipv6.conf.all.disable_ipv6"}, "[sysctl net/ipv6/conf/all/disable_ipv6]"},
		{"sysctl", Values{"name": "vm.swappiness"}, ""},
		{"firewalld", Values{"service": "ssh", "zone": "public"}, "[firewalld service=ssh --zone=public]"},
	} {
		kind, err := Lookup(c.kind)
		if err != nil {
			t.Fatal(err)
		}
		before := Reading{keyFiles: []keyFile{{path: "/var/lib/" + c.args.Text("user") + "/.ssh/authorized_keys"}}}
		if got, _ := kind.New(c.args).items(facts, before); (got == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("%s %v saves %v, want %q", c.kind, c.args, got, c.want)
		}
	}
}
