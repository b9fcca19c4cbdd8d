package provider

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
)

// sample is a step, with the file and the programs that it is read with.
type sample struct {
	args           steps.Values
	file, programs string
	// byName is set if the step only looks at the name of the file. Then its directory is made unreadable.
	byName bool
}

func samples() map[string]sample {
	const it = "/srv/place/it"
	return map[string]sample{
		"archive":        {args: steps.Values{"src": "/srv/a.tar", "dest": "/srv/place", "creates": it}, file: it, byName: true},
		"authorized_key": {args: steps.Values{"user": "ada", "key": importedKey}, file: "/srv/ada/.ssh/authorized_keys", programs: "getent base64"},
		"command":        {args: steps.Values{"command": "true", "removes": it}, file: it, byName: true},
		"cron":           {args: steps.Values{"name": "it", "schedule": "@yearly", "command": "true"}, file: "/etc/cron.d/it", programs: "stat base64"},
		"directory":      {args: steps.Values{"path": it}, file: it, byName: true, programs: "stat"},
		"download":       {args: steps.Values{"dest": it, "url": "http://127.0.0.1:9/", "sha256": strings.Repeat("0", 64)}, file: it, programs: "sha256sum"},
		"file":           {args: steps.Values{"path": it, "content": "new"}, file: it, programs: "stat sha256sum"},
		"firewalld":      {args: steps.Values{"service": "http"}, programs: "firewall-cmd"},
		"git":            {args: steps.Values{"repo": "/srv/none", "dest": it}, file: it, programs: "git"},
		"group":          {args: steps.Values{"name": "nobody-yet"}, programs: "getent"},
		"hostname":       {args: steps.Values{"name": "web1"}, file: "/etc/hostname", programs: "uname"},
		"line":           {args: steps.Values{"path": it, "line": "new", "create": true}, file: it, programs: "base64"},
		"link":           {args: steps.Values{"path": it, "target": "new"}, file: it, byName: true, programs: "stat"},
		"package":        {args: steps.Values{"name": "sudo", "state": "absent"}, programs: "dpkg-query"},
		"reboot":         {args: steps.Values{"only_if_required": true}, programs: "needs-restarting"},
		"repository":     {args: steps.Values{"name": "it", "url": "http://127.0.0.1:9/", "key": "-----BEGIN PGP PUBLIC KEY BLOCK-----", "suites": []string{"a"}}, file: "/etc/apt/sources.list.d/it.sources"},
		"selinux_port":   {args: steps.Values{"port": "81", "setype": "a_t"}, programs: "semanage"},
		"service":        {args: steps.Values{"name": "ssh", "state": "stopped"}, programs: "systemctl"},
		"service_action": {args: steps.Values{"name": "ssh"}, programs: "systemctl"},
		"sysctl":         {args: steps.Values{"name": "kernel.ostype", "value": "Linux", "file": it}, file: it},
		"timer":          {args: steps.Values{"name": "it", "on_calendar": "yearly", "command": "true"}, file: "/etc/systemd/system/it.service", programs: "systemctl"},
		"timezone":       {args: steps.Values{"name": "Etc/UTC"}, file: "/etc/localtime"},
		"ufw_rule":       {args: steps.Values{"action": "allow", "port": "81"}, file: "/etc/ufw/user.rules"},
		"user":           {args: steps.Values{"name": "nobody-yet"}, programs: "getent"},
		"wait_for":       {args: steps.Values{"path": it, "state": "absent", "timeout": "1s"}, file: it, byName: true},
	}
}

// The target of each type is a link, a directory, unreadable or huge, or the program that reads it fails. What was there stays,
// unless the plan shows that it is replaced. What cannot be read is never absent or as wanted.
func TestSlowEveryTypeMeetsWhatItCannotRead(t *testing.T) {
	t.Parallel()
	fleet := newFleet(t, "web1")
	h := fleet.Hosts[0]
	pool := remote.NewPool(remote.Config{KnownHosts: t.TempDir() + "/known_hosts", ConfigFile: "none"})
	defer pool.Close()
	host := steps.NewHost(steps.Config{Name: h.Name, Become: true, Dial: func(ctx context.Context) (*remote.Conn, error) {
		// This root can replace a file with the mode 000, but cannot read it, as on a host with SELinux.
		become := remote.Become{Argv: []string{"sudo", "-n", "setpriv", "--inh-caps=-all", "--bounding-set=-dac_override,-dac_read_search"}}
		return pool.Dial(ctx, remote.Target{Name: h.Name, Host: h.Addr(), User: "deploy", KeyFile: fleet.KeyFile(), HostKey: h.HostKey(), Become: become})
	}})
	defer host.Close()
	on(t, h, `useradd -d /srv/ada ada; cd /tmp; echo new >it; tar -cf /srv/a.tar it
[ -e /usr/share/zoneinfo/Etc/UTC ] || install -D /dev/null /usr/share/zoneinfo/Etc/UTC
install -D /dev/null /etc/ufw/user6.rules; umount /etc/hostname /etc/localtime 2>/dev/null || :
for p in ufw selinuxenabled apt-get; do ln -s /bin/true /usr/local/bin/$p; done`)

	for _, kind := range steps.Types() {
		one, ok := samples()[kind.Name]
		if !ok {
			t.Errorf("add a sample for the type %s", kind.Name)
			continue
		}
		s := kind.New(kind.Defaults(maps.Clone(one.args)))
		s.Revision, s.Key = newRevision(), newRevision()
		if _, removes := kind.Attribute("on_remove"); removes {
			s.Args["on_remove"] = steps.DeleteTarget
		}
		mustNotRead := func(t *testing.T) {
			if r, err := host.Read(t.Context(), s); errors.Join(err, r.Err) == nil {
				t.Errorf("it is read as %+v", r)
			}
		}
		prepare := `f=` + one.file + `; rm -rf "$f" /srv/place /srv/behind; mkdir -p "${f%/*}"; echo '# precious' >/srv/behind; `
		for program := range strings.FieldsSeq(one.programs) {
			t.Run(kind.Name+"/"+program, func(t *testing.T) {
				if one.file != "" {
					on(t, h, prepare+`cp /srv/behind "$f"`)
				}
				on(t, h, `printf '#!/bin/sh\ncase $* in *Version) exit ;; esac\nexit 3\n' | install /dev/stdin /usr/local/sbin/`+program)
				defer on(t, h, "rm /usr/local/sbin/"+program)
				mustNotRead(t)
			})
		}
		if one.file == "" {
			continue
		}
		for _, obstacle := range [][2]string{
			{"link", `ln -s /srv/behind "$f"`},
			{"directory", `mkdir "$f"; cp /srv/behind "$f"`},
			{"unreadable", `cp /srv/behind "$f"; chmod 0 ` + map[bool]string{false: `"$f"`, true: `"${f%/*}"`}[one.byName]},
			{"huge", `cp /srv/behind "$f"; truncate -s 20M "$f"`},
		} {
			t.Run(kind.Name+"/"+obstacle[0], func(t *testing.T) {
				on(t, h, prepare+obstacle[1])
				if obstacle[0] == "unreadable" {
					mustNotRead(t)
				}
				res := host.Converge(t.Context(), s)
				announced := slices.ContainsFunc(res.Plan.Differences, func(d steps.Difference) bool {
					return d.Name == "sha256" || obstacle[0] == "link" && (d.Name == "target" || d.Name == "name")
				})
				err := host.Remove(t.Context(), s)
				left := on(t, h, "grep -Rl precious /srv/behind "+one.file+" 2>/dev/null || :")
				if !strings.HasPrefix(left, "/srv/behind") || !strings.Contains(left, one.file) && (!announced || res.Err != nil) {
					t.Errorf("only %q is left after the plan %+v (%v) and the removal (%v)", left, res.Plan, res.Err, err)
				}
			})
		}
		on(t, h, prepare)
	}
}
