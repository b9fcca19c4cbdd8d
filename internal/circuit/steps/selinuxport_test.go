package steps

import (
	"testing"
)

// semanage replaces semanage(8) of policycoreutils 3.4, and behaves in the same way: --add refuses
// a port that the policy or the host already defines, --modify accepts one, --delete only knows
// those of the host, and --list sorts by type.
const semanage = `#!/bin/sh
local=/srv/selinux-ports policy='http_port_t                    tcp      80, 81, 9000-9010'
touch $local
[ "$1" = port ] || exit 1
case $2 in
--list) { [ "$3" = --locallist ] || echo "$policy"; cat $local; } | sort; exit ;;
--delete) proto=$4 port=$5 ;;
*) type=$4 proto=$6 port=$7 ;;
esac
known=$(grep "	$proto	$port\$" $local)
case $2,$port,$known in
--add,80,* | --add,9000-9010,* | --add,*,?*) echo "ValueError: Port $proto/$port already defined" >&2; exit 1 ;;
--delete,*,) echo "ValueError: Port $proto/$port is defined in policy, cannot be deleted" >&2; exit 1 ;;
esac
grep -v "	$proto	$port\$" $local >$local.new
[ "$2" = --delete ] || printf '%s\t%s\t%s\n' "$type" "$proto" "$port" >>$local.new
mv $local.new $local
`

func TestSELinuxPortOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		port := func(port, setype string) *Step {
			s := newStep(t, "selinux_port", Values{"port": port, "setype": setype, "on_remove": DeleteTarget})
			s.Revision = "00000000000000e1"
			return s
		}
		run(t, b.Host, port("8081", "http_port_t"), Converged) // there is no SELinux
		if err := b.Remove(t.Context(), port("8081", "http_port_t")); err != nil {
			t.Error(err)
		}
		b.write("/usr/local/sbin/selinuxenabled", "#!/bin/sh\n", 0o755)
		defer b.shell("rm /usr/local/sbin/selinuxenabled /usr/local/sbin/semanage")
		fails(t, b.Host, port("8081", "http_port_t"), "policycoreutils-python-utils")
		b.write("/usr/local/sbin/semanage", semanage, 0o755)
		run(t, b.Host, port("80", "http_port_t"), Converged) // as in the policy
		for _, name := range []string{"8081", "9000-9010", "8081-8082"} {
			twice(t, b.Host, port(name, "a_port_t"))
			twice(t, b.Host, port(name, "b_port_t"))
			if err := b.Remove(t.Context(), port(name, "b_port_t")); err != nil {
				t.Error(err)
			}
		}
		if got := b.shell("cat /srv/selinux-ports"); got != "" {
			t.Errorf("left: %s", got)
		}
	})
}
